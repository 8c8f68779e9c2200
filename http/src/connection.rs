//! Accepts connections, and speaks TLS and HTTP/1.1 on each.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate::tls::CertificateInfo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::gate::{Gate, Handshake};
use crate::slots::Slot;
use crate::stall::StallGuard;
use crate::state::ServerState;

/// The largest request line with its headers. Three percent-encoded keys of maximum size fit.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// How long requests in flight may take once the server closes.
const GRACE_PERIOD: Duration = Duration::from_secs(2);

/// The pause after a failed accept. The usual cause, a lack of file descriptors, lasts a while.
const ACCEPT_PAUSE: Duration = Duration::from_millis(250);

/// The first byte of a TLS handshake. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 22;

/// A connection with or without TLS. Boxing it compiles the HTTP server only once.
trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// Serves connections until the server closes, and returns when all of them have ended.
pub(crate) async fn accept(listener: TcpListener, gate: Arc<Gate>, state: ServerState) {
    let mut connections = JoinSet::new();
    let mut closing = pin!(state.closing());
    loop {
        tokio::select! {
            biased;
            () = &mut closing => break,
            Some(_) = connections.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let slot = state.slots().admit();
                    connections.spawn(run(stream, slot, Arc::clone(&gate), state.clone()));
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

async fn run(stream: TcpStream, slot: Slot, gate: Arc<Gate>, state: ServerState) {
    let client = stream.peer_addr().ok();
    tokio::select! {
        () = slot.evicted() => {}
        served = serve(stream, &slot, &gate, &state) => if let Err(error) = served {
            // Any stranger can cause this, so it is no warning.
            tracing::debug!(?client, "an HTTP connection failed: {error}");
        }
    }
}

async fn serve(stream: TcpStream, slot: &Slot, gate: &Gate, state: &ServerState) -> io::Result<()> {
    let client_timeout = state.config().client_timeout;
    let mut closing = pin!(state.closing());
    let (socket, handshake) = tokio::select! {
        opened = timeout(client_timeout, open(stream, gate, client_timeout)) => opened??,
        () = &mut closing => return Ok(()),
    };
    let handshake = &handshake;
    let service = service_fn(|request: Request<Incoming>| async move {
        Ok::<_, Infallible>(gate.answer(request.map(Body::new), handshake, slot).await)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        // This also ends a connection that is idle between requests.
        .header_read_timeout(client_timeout)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(socket), service);
    let mut connection = pin!(connection);
    tokio::select! {
        // A client that is no longer trusted must get no further byte.
        biased;
        reason = distrust(gate, handshake) => return Err(io::Error::other(reason)),
        () = closing => connection.as_mut().graceful_shutdown(),
        ended = &mut connection => return ended.map_err(io::Error::other),
    }
    connection.await.map_err(io::Error::other)
}

/// Completes when the client's certificate is no longer trusted, if it has one.
async fn distrust(gate: &Gate, handshake: &Handshake) -> String {
    match handshake {
        Handshake::Certified { der, .. } => gate.credentials().distrust(der).await,
        _ => std::future::pending().await,
    }
}

/// Performs the TLS handshake, if the server has TLS.
async fn open(
    stream: TcpStream,
    gate: &Gate,
    stall_timeout: Duration,
) -> io::Result<(Box<dyn Socket>, Handshake)> {
    stream.set_nodelay(true)?;
    let Some(tls) = gate.credentials().tls() else {
        return Ok((Box::new(StallGuard::new(stream, stall_timeout)), Handshake::Anonymous));
    };
    let mut first = [0];
    stream.peek(&mut first).await?;
    let socket = StallGuard::new(stream, stall_timeout);
    if first != [TLS_HANDSHAKE] {
        return Ok((Box::new(socket), Handshake::Omitted));
    }
    let socket = tls.accept(socket).await?;
    let handshake = match socket.get_ref().1.peer_certificates() {
        Some([der, ..]) => {
            let subject = CertificateInfo::from_der(der).map_err(io::Error::other)?.subject;
            Handshake::Certified { subject, der: der.to_vec() }
        }
        _ => Handshake::Anonymous,
    };
    Ok((Box::new(socket), handshake))
}
