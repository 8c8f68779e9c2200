//! Accepts connections, and speaks TLS on each. A [`Front`] speaks HTTP over that.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use quorate::tls::{CertificateInfo, Subject};
use quorate_client::LifeCycle;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{CertificateError, Error as TlsError};

use crate::server::auth::Principal;
use crate::server::credentials::Credentials;
use crate::server::refused_certificates::RefusedCertificates;
use crate::server::slots::{Slot, Slots};
use crate::server::stall::StallGuard;

/// The largest request line with its headers. Three percent-encoded keys of maximum size fit.
pub(crate) const HEAD_BYTES_MAX: usize = 64 << 10;

/// How long requests in flight may take once the server closes.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The pause after a failed accept. The usual cause, a lack of file descriptors, lasts a while.
const ACCEPT_PAUSE: Duration = Duration::from_millis(250);

/// How long a request waits for a node that is catching up. It is long enough for an election.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(3);

/// The first byte of a TLS handshake. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 22;

/// The answer to [`Handshake::Omitted`].
pub(crate) const USE_TLS: &str = "this port uses TLS; write https:// instead of http://";

/// A connection with or without TLS. Boxing it compiles the HTTP server only once.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// What the start of a connection has shown about its client.
#[derive(Debug)]
pub(crate) enum Handshake {
    /// The client has no TLS certificate, or the server has no TLS.
    Anonymous,
    /// The client has a trusted TLS certificate.
    Certified { subject: Option<Subject>, chain: Vec<CertificateDer<'static>> },
    /// The client speaks plain HTTP to a server with TLS.
    Omitted,
    /// The connection belongs to an application, which may have authenticated the request.
    Mounted(Option<Principal>),
}

impl Handshake {
    /// Waits until the node's stage admits a request of this client, or returns the reason.
    pub(crate) async fn admit(
        &self,
        life: &LifeCycle,
        credentials: &Credentials,
        is_write: bool,
    ) -> Result<(), &'static str> {
        if life.stage().admits(is_write) {
            return Ok(());
        }
        Box::pin(life.admit(is_write, ADMISSION_TIMEOUT)).await?;
        match self {
            Self::Certified { chain, .. } if credentials.trust(chain).is_err() => {
                Err("the certificate is revoked")
            }
            _ => Ok(()),
        }
    }
}

/// What all connections of a port share.
#[derive(Debug)]
pub(crate) struct Acceptor {
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) slots: Arc<Slots>,
    pub(crate) refused: Arc<RefusedCertificates>,
    pub(crate) client_timeout: Duration,
    pub(crate) is_closing: watch::Receiver<bool>,
    pub(crate) life: LifeCycle,
}

/// A connection after its handshake.
#[derive(Debug)]
pub(crate) struct Accepted {
    pub(crate) acceptor: Arc<Acceptor>,
    pub(crate) handshake: Handshake,
    pub(crate) slot: Arc<Slot>,
}

/// Answers the requests of a connection. Once the server closes, it finishes those in flight.
pub(crate) type Front = Arc<dyn Fn(Box<dyn Socket>, Arc<Accepted>) -> Serving + Send + Sync>;

type Serving = Pin<Box<dyn Future<Output = io::Result<()>> + Send>>;

impl Acceptor {
    /// Completes when the server begins to close.
    pub(crate) fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        closing(&self.is_closing)
    }
}

/// Completes when the server of `is_closing` begins to close.
pub(crate) fn closing(is_closing: &watch::Receiver<bool>) -> impl Future<Output = ()> + use<> {
    let mut is_closing = is_closing.clone();
    async move {
        // An error means that the server was dropped.
        let _ = is_closing.wait_for(|is_closing| *is_closing).await;
    }
}

/// Serves connections until the server closes, and returns when all of them have ended.
pub(crate) async fn accept(listener: TcpListener, acceptor: Arc<Acceptor>, front: Front) {
    let mut connections = JoinSet::new();
    let mut closing = pin!(acceptor.closing());
    loop {
        // An evicted connection keeps its descriptor until its task has ended.
        let has_room = connections.len() <= acceptor.slots.total_max;
        tokio::select! {
            biased;
            () = &mut closing => break,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if has_room => match accepted {
                Ok((stream, _)) => {
                    let slot = Arc::new(acceptor.slots.admit());
                    connections.spawn(run(stream, slot, Arc::clone(&acceptor), Arc::clone(&front)));
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!("cannot accept an HTTP connection: {error}");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
    drop(listener);
    let drained = async { while connections.join_next().await.is_some() {} };
    if timeout(GRACE_PERIOD, drained).await.is_err() {
        connections.shutdown().await;
    }
}

async fn run(stream: TcpStream, slot: Arc<Slot>, acceptor: Arc<Acceptor>, front: Front) {
    let client = stream.peer_addr().ok();
    tokio::select! {
        () = slot.evicted() => {}
        served = serve(stream, Arc::clone(&slot), acceptor, front) => if let Err(error) = served {
            // Any stranger can cause this, so it is no warning.
            tracing::debug!(?client, "an HTTP connection failed: {error}");
        }
    }
}

async fn serve(
    stream: TcpStream,
    slot: Arc<Slot>,
    acceptor: Arc<Acceptor>,
    front: Front,
) -> io::Result<()> {
    let (socket, handshake) = tokio::select! {
        opened = timeout(acceptor.client_timeout, open(stream, &acceptor)) => opened??,
        () = acceptor.closing() => return Ok(()),
    };
    let accepted = Arc::new(Accepted { acceptor, handshake, slot });
    tokio::select! {
        // A client that is no longer trusted must get no further byte.
        biased;
        reason = distrust(&accepted) => Err(io::Error::other(reason)),
        ended = front(socket, Arc::clone(&accepted)) => ended,
    }
}

/// Completes when the client's certificate is no longer trusted, if it has one.
async fn distrust(accepted: &Accepted) -> String {
    match &accepted.handshake {
        Handshake::Certified { subject, chain } => {
            accepted.acceptor.credentials.distrust(chain, subject.as_ref()).await
        }
        _ => std::future::pending().await,
    }
}

/// How many unsent bytes the kernel takes. It otherwise takes megabytes, and asks for more so
/// rarely that a steady reader looks stalled.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// Performs the TLS handshake, if the server has TLS. Logs why a certificate is refused.
///
/// Returns the socket, whose writes fail if the client stops reading, and what the handshake has
/// shown about the client.
async fn open(stream: TcpStream, acceptor: &Acceptor) -> io::Result<(Box<dyn Socket>, Handshake)> {
    let stall_timeout = acceptor.client_timeout;
    stream.set_nodelay(true)?;
    // A sandbox may lack this option.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    let Some(tls) = acceptor.credentials.tls() else {
        return Ok((Box::new(StallGuard::new(stream, stall_timeout)), Handshake::Anonymous));
    };
    let client = stream.peer_addr()?;
    let refuse = |reason: &String| acceptor.refused.note(client, reason);
    // Detect plain HTTP on the TLS port. Keep that connection, so that its request can be answered
    // with the advice to use TLS.
    let mut first = [0];
    stream.peek(&mut first).await?;
    let socket = StallGuard::new(stream, stall_timeout);
    if first != [TLS_HANDSHAKE] {
        return Ok((Box::new(socket), Handshake::Omitted));
    }
    let socket = tls.accept(socket).await.inspect_err(|it| refusal(it).iter().for_each(refuse))?;
    let handshake = match socket.get_ref().1.peer_certificates() {
        Some(chain @ [_, ..]) => {
            let (subject, _) = acceptor
                .credentials
                .trust(chain)
                .inspect_err(|error| refuse(&error.to_string()))
                .map_err(io::Error::other)?;
            // A trusted certificate has no subject if another authority has issued it, and the
            // setting `etcd.client_names` does not map its name. Only log that: the connection
            // stays open, but its certificate names no client.
            if subject.is_none()
                && let Ok(CertificateInfo { common_name, .. }) =
                    CertificateInfo::from_der(&chain[0])
            {
                refuse(&format!("etcd.client_names lacks its certificate's name {common_name:?}"));
            }
            Handshake::Certified { subject, chain: chain.to_vec() }
        }
        _ => Handshake::Anonymous,
    };
    Ok((Box::new(socket), handshake))
}

/// Returns why a handshake has refused a certificate, if that is the `error`.
fn refusal(error: &io::Error) -> Option<String> {
    match error.get_ref()?.downcast_ref()? {
        TlsError::InvalidCertificate(CertificateError::Other(reason)) => Some(reason.to_string()),
        error @ TlsError::InvalidCertificate(_) => Some(error.to_string()),
        _ => None,
    }
}
