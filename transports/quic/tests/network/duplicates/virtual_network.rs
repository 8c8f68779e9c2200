//! A protocol in virtual time that behaves like QUIC: a crash closes no connection, and a
//! connection outlives a short outage.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_transport_quic::protocol::{
    CloseCode, Connection, ConnectionError, Ended, Endpoint, Incoming, Pending, Protocol,
    RecvStream, Remote, SendStream, Streams, TaskSet,
};
use quorate_transport_quic::{Identity, Limits};
use rustls::pki_types::CertificateDer;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

thread_local! {
    /// The host that the next transport binds. `Protocol::bind` has no parameter for it.
    static NEXT: RefCell<Option<Arc<Host>>> = const { RefCell::new(None) };
}

#[derive(Debug, Default)]
pub(super) struct Network {
    listening: Mutex<BTreeMap<SocketAddr, Arc<Host>>>,
    /// Pairs of listen addresses between which no packet passes.
    cuts: Mutex<BTreeSet<[SocketAddr; 2]>>,
}

/// How a process is attached to the network.
#[derive(Debug)]
pub(super) struct Attachment {
    pub(super) listen: SocketAddr,
    /// The source address of its dials, which differs from `listen` behind a NAT.
    pub(super) source: SocketAddr,
    pub(super) certificate: CertificateDer<'static>,
    /// Whether each dial replaces the connection of its node, as in release 0.1.5. Such a host
    /// sees all remote ends at one address.
    pub(super) is_old: bool,
}

impl Network {
    /// Creates the host that the next transport of this thread uses.
    pub(super) fn attach(self: &Arc<Self>, attachment: Attachment) {
        let host = Arc::new(Host {
            attachment,
            network: Arc::clone(self),
            incoming: Queue::default(),
            ends: Mutex::default(),
        });
        self.listening.lock().unwrap().insert(host.attachment.listen, Arc::clone(&host));
        NEXT.set(Some(host));
    }

    /// Lets the process at `listen` vanish without a word.
    pub(super) fn detach(&self, listen: SocketAddr) {
        self.listening.lock().unwrap().remove(&listen);
    }

    pub(super) fn cut(&self, one: SocketAddr, other: SocketAddr) {
        self.cuts.lock().unwrap().extend([[one, other], [other, one]]);
    }

    pub(super) fn heal(&self) {
        self.cuts.lock().unwrap().clear();
    }
}

#[derive(Debug)]
struct Queue<T>(mpsc::UnboundedSender<T>, tokio::sync::Mutex<mpsc::UnboundedReceiver<T>>);

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self(sender, receiver.into())
    }
}

impl<T> Queue<T> {
    fn push(&self, item: T) {
        assert!(self.0.send(item).is_ok(), "the queue owns its receiver");
    }

    async fn pop(&self) -> T {
        self.1.lock().await.recv().await.expect("the queue owns a sender")
    }
}

struct Host {
    attachment: Attachment,
    network: Arc<Network>,
    incoming: Queue<Handle>,
    ends: Mutex<Vec<std::sync::Weak<Pair>>>,
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.attachment.listen.fmt(f)
    }
}

impl Host {
    fn is_attached(&self) -> bool {
        let listening = self.network.listening.lock().unwrap();
        listening.get(&self.attachment.listen).is_some_and(|host| std::ptr::eq(&**host, self))
    }

    fn has_path_to(&self, other: &Self) -> bool {
        let pair = [self.attachment.listen, other.attachment.listen];
        !self.network.cuts.lock().unwrap().contains(&pair)
    }

    fn reaches(&self, other: &Self) -> bool {
        self.is_attached() && other.is_attached() && self.has_path_to(other)
    }
}

fn latency() -> Duration {
    Duration::from_millis(fastrand::u64(1..=20))
}

#[derive(Debug, Default)]
pub(super) struct Virtual;

impl Protocol for Virtual {
    fn name(&self) -> &'static str {
        "virtual"
    }

    fn silence_advice(&self) -> &'static str {
        "check the scenario"
    }

    fn bind(
        &self,
        _: SocketAddr,
        _: &Identity,
        _: &Limits,
        _: Arc<TaskSet>,
    ) -> io::Result<Arc<dyn Endpoint>> {
        Ok(Arc::new(Socket(NEXT.take().expect("a host is attached"))))
    }
}

#[derive(Debug)]
struct Socket(Arc<Host>);

#[async_trait]
impl Endpoint for Socket {
    fn local_addr(&self) -> SocketAddr {
        self.0.attachment.listen
    }

    async fn accept(&self) -> Option<Box<dyn Incoming>> {
        Some(Box::new(self.0.incoming.pop().await))
    }

    async fn connect(&self, address: SocketAddr) -> Result<Arc<dyn Connection>, ConnectionError> {
        let target = loop {
            sleep(latency()).await;
            let target = self.0.network.listening.lock().unwrap().get(&address).cloned();
            match target.filter(|target| self.0.reaches(target)) {
                Some(target) => break target,
                None => sleep(Duration::from_secs(1)).await,
            }
        };
        let end = |host: &Arc<Host>, address| End {
            host: Arc::clone(host),
            address,
            closed: watch::Sender::new(None),
            arrived: AtomicU64::new(0),
            uni: Queue::default(),
            bi: Queue::default(),
        };
        let pair = Arc::new(Pair([end(&self.0, self.0.attachment.source), end(&target, address)]));
        for side in [0, 1] {
            pair.0[side].host.ends.lock().unwrap().push(Arc::downgrade(&pair));
            tokio::spawn(Side(Arc::clone(&pair), side).time_out());
        }
        target.incoming.push(Handle(Side(Arc::clone(&pair), 1)));
        Ok(Arc::new(Handle(Side(pair, 0))))
    }

    fn set_identity(&self, _: &Identity) {}

    fn close(&self, reason: &str) {
        let pairs = std::mem::take(&mut *self.0.ends.lock().unwrap());
        for pair in pairs.iter().filter_map(std::sync::Weak::upgrade) {
            let side = usize::from(Arc::ptr_eq(&pair.0[1].host, &self.0));
            Side(pair, side).close(CloseCode::Closed, reason);
        }
    }

    async fn wait_idle(&self) {}
}

#[derive(Debug)]
struct Pair([End; 2]);

#[derive(Debug)]
struct End {
    host: Arc<Host>,
    /// The address at which the other end sees this one.
    address: SocketAddr,
    closed: watch::Sender<Option<ConnectionError>>,
    arrived: AtomicU64,
    uni: Queue<Box<dyn RecvStream>>,
    bi: Queue<Streams>,
}

/// One end of a connection.
#[derive(Clone, Debug)]
struct Side(Arc<Pair>, usize);

impl Side {
    fn end(&self) -> &End {
        &self.0.0[self.1]
    }

    fn other(&self) -> Self {
        Self(Arc::clone(&self.0), 1 - self.1)
    }

    fn is_open(&self) -> bool {
        self.end().closed.borrow().is_none()
    }

    fn is_heard(&self) -> bool {
        self.is_open() && self.end().host.reaches(&self.other().end().host)
    }

    fn fail(&self, error: ConnectionError) {
        if self.is_open() {
            self.end().closed.send_replace(Some(error));
        }
    }

    async fn closed(&self) -> ConnectionError {
        let mut closed = self.end().closed.subscribe();
        closed.wait_for(Option::is_some).await.unwrap().clone().unwrap()
    }

    fn close(&self, code: CloseCode, reason: &str) {
        if self.is_heard() {
            let (other, reason) = (self.other(), reason.to_owned());
            tokio::spawn(async move {
                sleep(latency()).await;
                other.fail(ConnectionError::Closed { code: code as u64, reason });
            });
        }
        self.fail(ConnectionError::LocallyClosed);
    }

    async fn time_out(self) {
        let Limits { keep_alive, idle_timeout, .. } = Limits::default();
        let mut heard = Instant::now();
        while self.is_open() {
            sleep(keep_alive).await;
            if self.other().is_heard() {
                heard = Instant::now();
            } else if heard.elapsed() > idle_timeout {
                self.fail(ConnectionError::TimedOut);
            }
        }
    }

    /// Returns a stream from this end to the other.
    fn stream(&self) -> (Box<dyn SendStream>, Box<dyn RecvStream>) {
        let (written, mut sent) = mpsc::unbounded_channel();
        let (delivered, received) = mpsc::unbounded_channel();
        let (from, to) = (self.clone(), self.other());
        tokio::spawn(async move {
            let carry = async {
                loop {
                    let chunk = sent.recv().await;
                    sleep(latency()).await;
                    while !from.is_heard() {
                        sleep(Duration::from_secs(1)).await;
                    }
                    let Some(chunk) = chunk else { return };
                    // A dropped reader needs no more chunks.
                    let _ = delivered.send(Ok(chunk));
                }
            };
            tokio::select! {
                biased;
                error = to.closed() => drop(delivered.send(Err(Ended::Lost(error)))),
                () = carry => {}
            }
        });
        (Box::new(Writer(Some(written))), Box::new(Reader(received)))
    }
}

/// Closes its end of the connection when it is dropped.
#[derive(Debug)]
struct Handle(Side);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.close(CloseCode::Closed, "");
    }
}

impl Incoming for Handle {
    fn remote_address(&self) -> SocketAddr {
        self.0.other().end().address
    }

    fn is_validated(&self) -> bool {
        true
    }

    fn retry(self: Box<Self>) {}

    fn refuse(self: Box<Self>) {}

    fn accept(self: Box<Self>) -> Pending<Result<Arc<dyn Connection>, ConnectionError>> {
        Box::pin(async move { Ok(Arc::new(*self) as _) })
    }
}

#[async_trait]
impl Connection for Handle {
    fn certificates(&self) -> Vec<CertificateDer<'static>> {
        vec![self.0.other().end().host.attachment.certificate.clone()]
    }

    fn remote_address(&self) -> SocketAddr {
        match self.0.end().host.attachment.is_old {
            true => ([0, 0, 0, 0], 0).into(),
            false => self.0.other().end().address,
        }
    }

    fn rtt(&self) -> Duration {
        Duration::ZERO
    }

    /// Every other process sends data all the time.
    fn arrived(&self) -> u64 {
        let (end, other) = (self.0.end(), self.0.other());
        let is_busy = other.end().host.attachment.listen.port().is_multiple_of(2);
        end.arrived.fetch_add((is_busy && other.is_heard()).into(), Ordering::Relaxed)
    }

    fn admit(&self, _: Remote, _: &Limits) {}

    async fn open_uni(&self) -> Result<Box<dyn SendStream>, ConnectionError> {
        let (send, receive) = self.0.stream();
        self.0.other().end().uni.push(receive);
        Ok(send)
    }

    async fn open_bi(&self) -> Result<Streams, ConnectionError> {
        let (there, back) = (self.0.stream(), self.0.other().stream());
        self.0.other().end().bi.push((back.0, there.1));
        Ok((there.0, back.1))
    }

    async fn accept_uni(&self) -> Result<Box<dyn RecvStream>, ConnectionError> {
        tokio::select! {
            biased;
            error = self.0.closed() => Err(error),
            stream = self.0.end().uni.pop() => Ok(stream),
        }
    }

    async fn accept_bi(&self) -> Result<Streams, ConnectionError> {
        tokio::select! {
            biased;
            error = self.0.closed() => Err(error),
            streams = self.0.end().bi.pop() => Ok(streams),
        }
    }

    fn close(&self, code: CloseCode, reason: &str) {
        self.0.close(code, reason);
    }

    fn close_reason(&self) -> Option<ConnectionError> {
        self.0.end().closed.borrow().clone()
    }

    async fn closed(&self) -> ConnectionError {
        self.0.closed().await
    }
}

#[derive(Debug)]
struct Writer(Option<mpsc::UnboundedSender<Bytes>>);

impl SendStream for Writer {
    fn poll_write(&mut self, _: &mut Context<'_>, all: &mut [Bytes]) -> Poll<Result<usize, Ended>> {
        // The transport learns of a lost connection from `closed`.
        let _ = self.0.as_ref().map(|sender| sender.send(all.concat().into()));
        Poll::Ready(Ok(all.len()))
    }

    fn finish(&mut self) -> bool {
        self.0.take().is_some()
    }

    fn reset(&mut self) {}

    fn set_priority(&mut self, _: i32) {}

    fn stopped(&self) -> Pending<()> {
        Box::pin(std::future::pending())
    }
}

#[derive(Debug)]
struct Reader(mpsc::UnboundedReceiver<Result<Bytes, Ended>>);

impl RecvStream for Reader {
    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<Option<usize>, Ended>> {
        let store = |chunk| {
            chunks[0] = chunk;
            1
        };
        self.0.poll_recv(context).map(|next| Ok(next.transpose()?.map(store)))
    }
}
