//! A relay on the loopback. While it is closed, it drops datagrams and holds back TCP's bytes.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Largest datagram on the loopback.
const DATAGRAM_BYTES_MAX: usize = 65_535;

/// Forwards traffic between a dialler and its target.
#[derive(Debug)]
pub(crate) struct Relay {
    pub(crate) at: SocketAddr,
    open: watch::Sender<bool>,
    rebind: Arc<AtomicBool>,
    pub(crate) passed: Arc<AtomicU64>,
    _tasks: JoinSet<()>,
}

impl Relay {
    pub(crate) async fn to(target: SocketAddr) -> Self {
        let (open, any_port) = (watch::Sender::new(true), (Ipv4Addr::LOCALHOST, 0));
        let (rebind, passed) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let mut tasks = JoinSet::new();
        let at = if super::is_tcp() {
            let listener = TcpListener::bind(any_port).await.unwrap();
            let at = listener.local_addr();
            tasks.spawn(pass_connections(listener, target, open.subscribe()));
            at
        } else {
            let socket = Arc::new(UdpSocket::bind(any_port).await.unwrap());
            let (at, rebind, passed) =
                (socket.local_addr(), Arc::clone(&rebind), Arc::clone(&passed));
            tasks.spawn(pass_datagrams(socket, target, open.subscribe(), rebind, passed));
            at
        };
        Self { at: at.unwrap(), open, rebind, passed, _tasks: tasks }
    }

    /// Continues from a new port, like a NAT that has forgotten its mappings.
    pub(crate) fn rebind(&self) {
        self.rebind.store(true, Ordering::SeqCst);
    }

    pub(crate) fn set_open(&self, open: bool) {
        self.open.send_replace(open);
    }
}

async fn pass_datagrams(
    socket: Arc<UdpSocket>,
    target: SocketAddr,
    open: watch::Receiver<bool>,
    rebind: Arc<AtomicBool>,
    passed: Arc<AtomicU64>,
) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    let mut beyond: HashMap<SocketAddr, Arc<UdpSocket>> = HashMap::new();
    let mut back = JoinSet::new();
    loop {
        // An earlier datagram to a stopped node can cause an error here.
        let Ok((bytes, from)) = socket.recv_from(&mut buffer).await else { continue };
        if !*open.borrow() {
            continue;
        }
        if rebind.swap(false, Ordering::SeqCst) {
            beyond.clear();
            back.abort_all();
        }
        let upstream = match beyond.entry(from) {
            Entry::Occupied(known) => Arc::clone(known.get()),
            Entry::Vacant(unknown) => {
                let new = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap());
                new.connect(target).await.unwrap();
                let (socket, open) = (Arc::clone(&socket), open.clone());
                back.spawn(pass_back(Arc::clone(&new), socket, from, open));
                Arc::clone(unknown.insert(new))
            }
        };
        passed.fetch_add(1, Ordering::Relaxed);
        let _ = upstream.send(&buffer[..bytes]).await;
    }
}

async fn pass_back(
    upstream: Arc<UdpSocket>,
    socket: Arc<UdpSocket>,
    to: SocketAddr,
    open: watch::Receiver<bool>,
) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok(bytes) = upstream.recv(&mut buffer).await else { continue };
        if *open.borrow() {
            let _ = socket.send_to(&buffer[..bytes], to).await;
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
