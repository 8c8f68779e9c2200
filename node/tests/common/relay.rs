//! A UDP relay that drops, duplicates, delays, reorders and corrupts datagrams, driven by a seed.
//!
//! ```text
//! n1 --> 127.0.0.1:a (n2 for n1) ==faults of 1>2==> n2
//!    <--                        <==faults of 2>1==
//! ```
//!
//! Each node's peer table points to sockets of the relay. Faults depend on a datagram's sender and
//! receiver, whichever side dialled. The relay needs no privileges.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use fastrand::Rng;

/// Longer than any datagram.
const DATAGRAM_BYTES_MAX: usize = 65_536;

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

/// The sockets between nodes, and their faults.
pub(crate) struct Relay {
    shared: Arc<Shared>,
    /// The address that `from` dials to reach `to`.
    doors: BTreeMap<(u64, u64), SocketAddr>,
    sockets: Vec<Arc<UdpSocket>>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    faults: Mutex<BTreeMap<(u64, u64), NetworkFaults>>,
    fates: Fates,
    under_way: Mutex<BinaryHeap<Reverse<InFlight>>>,
    sooner: Condvar,
    over: AtomicBool,
}

/// A delayed datagram.
struct InFlight {
    at: Instant,
    number: u64,
    through: Arc<UdpSocket>,
    to: SocketAddr,
    bytes: Vec<u8>,
}

impl PartialEq for InFlight {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for InFlight {}

impl PartialOrd for InFlight {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for InFlight {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

impl Relay {
    /// Opens fault-free links from each of `from` to each of `nodes`, which are numbered from 1.
    pub(crate) fn new(seed: u64, from: impl Iterator<Item = u64>, nodes: &[SocketAddr]) -> Self {
        let shared: Arc<Shared> = Arc::default();
        let mut relay = Self {
            shared: Arc::clone(&shared),
            doors: BTreeMap::new(),
            sockets: Vec::new(),
            threads: vec![std::thread::spawn(move || deliver(&shared))],
        };
        for from in from {
            for (to, address) in (1..).zip(nodes).filter(|(to, _)| *to != from) {
                relay.open(seed, from, to, *address);
            }
        }
        relay
    }

    fn open(&mut self, seed: u64, from: u64, to: u64, address: SocketAddr) {
        let (near, shared) = (bind(), Arc::clone(&self.shared));
        self.doors.insert((from, to), near.local_addr().unwrap());
        self.sockets.push(Arc::clone(&near));
        let mut random = Rng::with_seed(seed << 16 | from << 8 | to);
        self.threads.push(std::thread::spawn(move || {
            let mut new_link = |link, through: &Arc<UdpSocket>| Link {
                shared: Arc::clone(&shared),
                link,
                through: Arc::clone(through),
                random: random.fork(),
                number: 0,
            };
            std::thread::scope(|scope| {
                // All clients send to one socket of the relay. Like a NAT, the relay forwards from
                // a separate socket for each client, so that the replies reach the right one.
                let mut links = BTreeMap::new();
                shared.receive(&near, |bytes, dialler| {
                    let link = links.entry(dialler).or_insert_with(|| {
                        let (far, shared) = (bind(), &shared);
                        let (forth, mut back) =
                            (new_link((from, to), &far), new_link((to, from), &near));
                        scope.spawn(move || shared.receive(&far, |it, _| back.pass(it, dialler)));
                        forth
                    });
                    link.pass(bytes, address);
                });
                links.values().for_each(|link| wake(&link.through));
            });
        }));
    }

    /// Returns the address that `from` dials to reach `to`.
    pub(crate) fn door(&self, from: u64, to: u64) -> SocketAddr {
        self.doors[&(from, to)]
    }

    /// Sets the faults of the given links, and heals all other links.
    pub(crate) fn set(&self, faults: impl IntoIterator<Item = ((u64, u64), NetworkFaults)>) {
        *self.shared.faults.lock().unwrap() = faults.into_iter().collect();
    }

    pub(crate) fn fates(&self) -> &Fates {
        &self.shared.fates
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
        {
            let _under_way = self.shared.under_way.lock().unwrap();
            self.shared.sooner.notify_one();
        }
        self.sockets.iter().for_each(|socket| wake(socket));
        self.threads.drain(..).for_each(|thread| thread.join().unwrap());
    }
}

impl Shared {
    /// Passes each datagram and its source to `handle`, until the relay is dropped.
    fn receive(&self, socket: &UdpSocket, mut handle: impl FnMut(&[u8], SocketAddr)) {
        let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
        while let Ok((length, source)) = socket.recv_from(&mut bytes)
            && !self.over.load(Ordering::Relaxed)
        {
            handle(&bytes[..length], source);
        }
    }
}

fn bind() -> Arc<UdpSocket> {
    Arc::new(UdpSocket::bind("127.0.0.1:0").unwrap())
}

/// Wakes the thread that waits for a datagram.
fn wake(socket: &UdpSocket) {
    let _ = socket.send_to(&[], socket.local_addr().unwrap());
}

/// One direction.
struct Link {
    shared: Arc<Shared>,
    link: (u64, u64),
    through: Arc<UdpSocket>,
    random: Rng,
    number: u64,
}

impl Link {
    fn pass(&mut self, bytes: &[u8], to: SocketAddr) {
        let faults = self.shared.faults.lock().unwrap().get(&self.link).copied();
        let faults = faults.unwrap_or_default();
        let shared = Arc::clone(&self.shared);
        let count = |fate: &AtomicU64| _ = fate.fetch_add(1, Ordering::Relaxed);
        if self.random.f64() < faults.lost {
            return count(&shared.fates.lost);
        }
        count(&shared.fates.passed);
        let mut copies = 1;
        if self.random.f64() < faults.doubled {
            count(&shared.fates.doubled);
            copies = 2;
        }
        for _ in 0..copies {
            let mut bytes = bytes.to_vec();
            if !bytes.is_empty() && self.random.f64() < faults.damaged {
                count(&shared.fates.damaged);
                let at = self.random.usize(..bytes.len());
                bytes[at] ^= 1 << self.random.u32(..8);
            }
            let mut delay = faults.delay;
            if self.random.f64() < faults.late {
                count(&shared.fates.late);
                delay += faults.later.mul_f64(self.random.f64());
            }
            if delay.is_zero() {
                // If the receiver is gone, the datagram is lost.
                let _ = self.through.send_to(&bytes, to);
                continue;
            }
            self.number += 1;
            let (at, number, through) =
                (Instant::now() + delay, self.number, Arc::clone(&self.through));
            let mut under_way = shared.under_way.lock().unwrap();
            under_way.push(Reverse(InFlight { at, number, through, to, bytes }));
            shared.sooner.notify_one();
        }
    }
}

/// Delivers delayed datagrams when they are due.
fn deliver(shared: &Shared) {
    let mut under_way = shared.under_way.lock().unwrap();
    while !shared.over.load(Ordering::Relaxed) {
        let now = Instant::now();
        match under_way.peek().map(|Reverse(next)| next.at) {
            Some(at) if at <= now => {
                let Reverse(InFlight { through, to, bytes, .. }) =
                    under_way.pop().expect("the heap is not empty");
                let _ = through.send_to(&bytes, to);
            }
            Some(at) => under_way = shared.sooner.wait_timeout(under_way, at - now).unwrap().0,
            None => under_way = shared.sooner.wait(under_way).unwrap(),
        }
    }
}
