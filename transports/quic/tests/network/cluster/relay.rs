//! A relay on the loopback, which needs no privileges.
//!
//! While it is closed, it drops datagrams and holds back TCP's bytes. It can also drop, duplicate,
//! delay, reorder and corrupt single datagrams, driven by a seed.

#![allow(dead_code, reason = "each test uses what it needs")]

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Largest datagram on the loopback.
const DATAGRAM_BYTES_MAX: usize = 65_535;

const ANY_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);

/// The faults of a directed link. Probabilities range from 0 to 1.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct NetworkFaults {
    pub(crate) lost: f64,
    pub(crate) doubled: f64,
    /// Probability of a bit flip.
    pub(crate) damaged: f64,
    /// Probability of an extra delay of up to `later`, which reorders datagrams.
    pub(crate) late: f64,
    pub(crate) later: Duration,
    /// Minimum delay of every datagram.
    pub(crate) delay: Duration,
}

impl NetworkFaults {
    /// Drops every datagram.
    pub(crate) const CUT: Self = Self {
        lost: 1.0,
        doubled: 0.0,
        damaged: 0.0,
        late: 0.0,
        later: Duration::ZERO,
        delay: Duration::ZERO,
    };
}

/// Counts of datagrams by outcome.
#[derive(Debug, Default)]
pub(crate) struct Fates {
    pub(crate) passed: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) doubled: AtomicU64,
    pub(crate) damaged: AtomicU64,
    pub(crate) late: AtomicU64,
}

/// Forwards traffic between diallers and their target.
#[derive(Debug)]
pub(crate) struct Relay {
    pub(crate) at: SocketAddr,
    link: Arc<Link>,
    _task: JoinSet<()>,
}

#[derive(Debug)]
struct Link {
    open: watch::Sender<bool>,
    rebind: AtomicBool,
    /// The faults towards the target, and on the way back.
    faults: [Mutex<NetworkFaults>; 2],
    fates: Arc<Fates>,
    random: Mutex<Rng>,
}

impl Relay {
    /// Starts a relay of datagrams, which draws its faults from `seed` and counts them in `fates`.
    pub(crate) async fn udp(target: SocketAddr, seed: u64, fates: Arc<Fates>) -> Self {
        let (socket, link) = (UdpSocket::bind(ANY_PORT).await.unwrap(), Link::new(seed, fates));
        let (at, mut task) = (socket.local_addr().unwrap(), JoinSet::new());
        task.spawn(pass_datagrams(Arc::new(socket), target, Arc::clone(&link)));
        Self { at, link, _task: task }
    }

    pub(crate) async fn tcp(target: SocketAddr) -> Self {
        let (listener, link) =
            (TcpListener::bind(ANY_PORT).await.unwrap(), Link::new(0, Arc::default()));
        let (at, mut task) = (listener.local_addr().unwrap(), JoinSet::new());
        task.spawn(pass_connections(listener, target, link.open.subscribe()));
        Self { at, link, _task: task }
    }

    /// Continues from a new port, like a NAT that has forgotten its mappings.
    pub(crate) fn rebind(&self) {
        self.link.rebind.store(true, Ordering::SeqCst);
    }

    pub(crate) fn set_open(&self, open: bool) {
        self.link.open.send_replace(open);
    }

    pub(crate) fn set_faults(&self, forth: NetworkFaults, back: NetworkFaults) {
        for (faults, new) in self.link.faults.iter().zip([forth, back]) {
            *faults.lock().unwrap() = new;
        }
    }
}

impl Link {
    fn new(seed: u64, fates: Arc<Fates>) -> Arc<Self> {
        let (open, random) = (watch::Sender::new(true), Mutex::new(Rng::with_seed(seed)));
        Arc::new(Self { open, rebind: false.into(), faults: Default::default(), fates, random })
    }

    /// Returns the copies of a datagram that arrive, each with its delay.
    fn copies(&self, bytes: &[u8], is_reply: bool) -> Vec<(Vec<u8>, Duration)> {
        let faults = *self.faults[usize::from(is_reply)].lock().unwrap();
        let (random, fates) = (&mut *self.random.lock().unwrap(), &self.fates);
        let happens = |random: &mut Rng, probability, fate: &AtomicU64| {
            let happens = random.f64() < probability;
            fate.fetch_add(happens.into(), Ordering::Relaxed);
            happens
        };
        if !*self.open.borrow() || happens(random, faults.lost, &fates.lost) {
            return Vec::new();
        }
        fates.passed.fetch_add(1, Ordering::Relaxed);
        let count = 1 + usize::from(happens(random, faults.doubled, &fates.doubled));
        let mut copies = vec![(bytes.to_vec(), faults.delay); count];
        for (bytes, delay) in &mut copies {
            if !bytes.is_empty() && happens(random, faults.damaged, &fates.damaged) {
                let at = random.usize(..bytes.len());
                bytes[at] ^= 1 << random.u32(..8);
            }
            if happens(random, faults.late, &fates.late) {
                *delay += faults.later.mul_f64(random.f64());
            }
        }
        copies
    }

    /// Sends a datagram through `socket`. If the receiver is gone, it is lost.
    async fn pass(&self, bytes: &[u8], is_reply: bool, socket: &Arc<UdpSocket>, to: SocketAddr) {
        for (bytes, delay) in self.copies(bytes, is_reply) {
            if delay.is_zero() {
                let _ = socket.send_to(&bytes, to).await;
                continue;
            }
            let socket = Arc::clone(socket);
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                socket.send_to(&bytes, to).await
            });
        }
    }
}

/// Like a NAT, this sends from a separate socket for each dialler, so that replies find it.
async fn pass_datagrams(near: Arc<UdpSocket>, target: SocketAddr, link: Arc<Link>) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    let (mut beyond, mut back) = (HashMap::new(), JoinSet::new());
    loop {
        // An earlier datagram to a stopped node can cause an error here.
        let Ok((bytes, dialler)) = near.recv_from(&mut buffer).await else { continue };
        if link.rebind.swap(false, Ordering::SeqCst) {
            beyond.clear();
            back.abort_all();
        }
        let far = match beyond.entry(dialler) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let far = Arc::new(UdpSocket::bind(ANY_PORT).await.unwrap());
                let (near, link) = (Arc::clone(&near), Arc::clone(&link));
                back.spawn(pass_back(Arc::clone(&far), target, near, dialler, link));
                unknown.insert(far)
            }
        };
        link.pass(&buffer[..bytes], false, far, target).await;
    }
}

async fn pass_back(
    far: Arc<UdpSocket>,
    target: SocketAddr,
    near: Arc<UdpSocket>,
    dialler: SocketAddr,
    link: Arc<Link>,
) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        if let Ok((bytes, from)) = far.recv_from(&mut buffer).await
            && from == target
        {
            link.pass(&buffer[..bytes], true, &near, dialler).await;
        }
    }
}

async fn pass_connections(listener: TcpListener, target: SocketAddr, open: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    while let Ok((mut near, _)) = listener.accept().await {
        let mut open = open.clone();
        connections.spawn(async move {
            let _ = open.wait_for(|open| *open).await;
            let mut far = TcpStream::connect(target).await?;
            near.set_nodelay(true)?;
            far.set_nodelay(true)?;
            let ((from_near, to_near), (from_far, to_far)) = (near.split(), far.split());
            let back = pass_bytes(from_far, to_near, open.clone());
            let (there, back) = tokio::join!(pass_bytes(from_near, to_far, open), back);
            there.and(back)
        });
    }
}

async fn pass_bytes(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    mut open: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let read = from.read(&mut buffer).await;
        let _ = open.wait_for(|open| *open).await;
        match read {
            Ok(0) | Err(_) => return to.shutdown().await,
            Ok(bytes) => to.write_all(&buffer[..bytes]).await?,
        }
    }
}
