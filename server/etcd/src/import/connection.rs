//! A gRPC connection to an etcd server.

use std::convert::Infallible;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::{Request, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use prost::Message;
use quorate_http::axum::body::Body;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tonic::{Code, Status, Streaming};

use super::error::ImportError;
use crate::messages::{Authenticate, Authenticated};
use crate::wire::Codec;

/// The largest response. It bounds the memory of an import.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// How often a ping checks a silent connection. etcd allows one every five seconds.
const PING_INTERVAL: Duration = Duration::from_secs(15);

/// How to reach the etcd cluster that is imported.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct SourceOptions {
    /// The URL of one member.
    pub url: String,
    /// The certificate authority that has issued the member's TLS certificate.
    pub authority_file: Option<PathBuf>,
    /// The certificate and the key of a client.
    pub identity_files: Option<(PathBuf, PathBuf)>,
    /// The name and the password of a user.
    pub user: Option<(String, String)>,
}

impl std::fmt::Debug for SourceOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SourceOptions").field("url", &self.url).finish_non_exhaustive()
    }
}

#[derive(Clone, Debug)]
pub(super) struct Connection {
    pub(super) options: Arc<SourceOptions>,
    sender: SendRequest<Body>,
    token: Option<hyper::header::HeaderValue>,
    pub(super) within: Duration,
}

impl Connection {
    pub(super) async fn open(
        options: SourceOptions,
        within: Duration,
    ) -> Result<Self, ImportError> {
        let url: Uri = options.url.parse().map_err(|_| ImportError::Url)?;
        let (Some(host), Some(port), "/") = (url.host(), url.port_u16(), url.path()) else {
            return Err(ImportError::Url);
        };
        let tls = match (url.scheme_str(), &options.authority_file) {
            (Some("http"), None) => None,
            (Some("https"), Some(authority)) => {
                Some(tls(authority, options.identity_files.as_ref())?)
            }
            _ => return Err(ImportError::Url),
        };
        let host = host.trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(|_| ImportError::Url)?;
        let sender = in_time(within, async {
            let socket = TcpStream::connect((host, port)).await.map_err(failed)?;
            socket.set_nodelay(true).map_err(failed)?;
            match tls {
                Some(tls) => {
                    speak(Box::new(tls.connect(name, socket).await.map_err(failed)?)).await
                }
                None => speak(Box::new(socket)).await,
            }
        });
        let mut connection =
            Self { sender: sender.await?, options: options.into(), token: None, within };
        connection.log_in().await?;
        Ok(connection)
    }

    async fn log_in(&mut self) -> Result<(), Status> {
        let Some((name, password)) = self.options.user.clone() else { return Ok(()) };
        self.token = None;
        let Authenticated { token, .. } =
            self.once("Auth/Authenticate", &Authenticate { name, password }).await?;
        self.token.insert(token.try_into().map_err(failed)?).set_sensitive(true);
        Ok(())
    }

    /// `method` is `SERVICE/METHOD`.
    pub(super) async fn call<T: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<T, Status> {
        match self.once(method, request).await {
            // The token expires after some minutes, so log in again.
            Err(status) if status.code() == Code::Unauthenticated => self.log_in().await?,
            answer => return answer,
        }
        self.once(method, request).await
    }

    async fn once<T: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<T, Status> {
        in_time(self.within, async {
            next(&mut self.send(method, framed(request).into()).await?).await
        })
        .await
    }

    /// Starts a call whose request stays open after its first message.
    pub(super) async fn stream(
        &mut self,
        method: &str,
        first: &impl Message,
    ) -> Result<Streaming<Bytes>, Status> {
        self.log_in().await?;
        let body = stream::iter([Ok::<_, Infallible>(framed(first))]).chain(stream::pending());
        in_time(self.within, self.send(method, Body::from_stream(body))).await
    }

    async fn send(&mut self, method: &str, body: Body) -> Result<Streaming<Bytes>, Status> {
        let url = format!("{}/etcdserverpb.{method}", self.options.url.trim_end_matches('/'));
        let request = Request::post(url).header("content-type", "application/grpc");
        let request = request.header("te", "trailers").header("hasleader", "true");
        let request = self.token.iter().fold(request, |request, it| request.header("token", it));
        let sent = self.sender.send_request(request.body(body).map_err(failed)?);
        let (head, body) = sent.await.map_err(failed)?.into_parts();
        match Status::from_header_map(&head.headers) {
            Some(status) => Err(status),
            None => Ok(Streaming::new_response(
                Codec,
                body,
                head.status,
                None,
                Some(RESPONSE_BYTES_MAX),
            )),
        }
    }
}

/// Returns the next message. This is cancel safe.
pub(super) async fn next<T: Message + Default>(
    messages: &mut Streaming<Bytes>,
) -> Result<T, Status> {
    let message = messages.message().await?;
    T::decode(message.ok_or_else(|| Status::unavailable("it has ended the call"))?).map_err(failed)
}

fn framed(message: &impl Message) -> Vec<u8> {
    [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat()
}

async fn in_time<T>(
    within: Duration,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    timeout(within, work).await.unwrap_or_else(|_| Err(Status::unavailable("it does not answer")))
}

fn failed(error: impl Error + 'static) -> Status {
    let causes = std::iter::successors(Some(&error as &dyn Error), |it| (*it).source());
    Status::unavailable(Vec::from_iter(causes.map(ToString::to_string)).join(": "))
}

/// A plain or TLS socket. It is boxed so that the client is compiled only once.
trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

async fn speak(socket: Box<dyn Socket>) -> Result<SendRequest<Body>, Status> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL);
    let (sender, connection) = builder.handshake(TokioIo::new(socket)).await.map_err(failed)?;
    tokio::spawn(connection);
    Ok(sender)
}

fn tls(
    authority: &Path,
    identity: Option<&(PathBuf, PathBuf)>,
) -> Result<TlsConnector, ImportError> {
    let unusable = |path: &Path, problem: &dyn std::fmt::Display| ImportError::File {
        path: path.into(),
        problem: problem.to_string(),
    };
    let read = |path: &Path| std::fs::read(path).map_err(|error| unusable(path, &error));
    // Do not pass on the parser's errors, which can quote a private key.
    let certificates = |path: &Path| {
        let all: Vec<_> =
            CertificateDer::pem_slice_iter(&read(path)?).map_while(Result::ok).collect();
        if all.is_empty() { Err(unusable(path, &"it has no certificate in PEM")) } else { Ok(all) }
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(authority)?);
    let config =
        ClientConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
    let config =
        config.with_safe_default_protocol_versions().map_err(failed)?.with_root_certificates(roots);
    let mut config = match identity {
        None => config.with_no_client_auth(),
        Some((certificate, file)) => {
            let key = PrivateKeyDer::from_pem_slice(&read(file)?)
                .map_err(|_| unusable(file, &"it has no key in PEM"))?;
            config
                .with_client_auth_cert(certificates(certificate)?, key)
                .map_err(|error| unusable(file, &error))?
        }
    };
    config.alpn_protocols = vec![b"h2".into()];
    Ok(Arc::new(config).into())
}
