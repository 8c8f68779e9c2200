//! A gRPC connection to an etcd server.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use prost::Message;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Identity, Uri};
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::error::ImportError;
use crate::messages::{Authenticate, Authenticated};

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
    client: Grpc<Channel>,
    token: Option<AsciiMetadataValue>,
    pub(super) within: Duration,
}

impl Connection {
    /// Connects to the etcd server to import from, and logs in if `options` has a user. `within`
    /// limits the connection attempt and each later call.
    pub(super) async fn open(
        options: SourceOptions,
        within: Duration,
    ) -> Result<Self, ImportError> {
        let url: Uri = options.url.parse().map_err(|_| ImportError::Url)?;
        // Accept only `SCHEME://HOST:PORT`.
        let (Some(host), Some(_), "/") = (url.host(), url.port_u16(), url.path()) else {
            return Err(ImportError::Url);
        };
        let endpoint = Channel::builder(url.clone()).http2_keep_alive_interval(PING_INTERVAL);
        let endpoint = match (url.scheme_str(), &options.authority_file) {
            (Some("http"), None) => endpoint,
            (Some("https"), Some(authority)) => {
                let identity = options.identity_files.as_ref();
                let tls = tls(authority, identity)?.domain_name(host.trim_matches(['[', ']']));
                // tonic's error names no file. The client's key is the likeliest cause, if any.
                let blamed_file = identity.map_or(authority, |(_, key)| key);
                endpoint.tls_config(tls).map_err(|error| unusable(blamed_file, causes(&error)))?
            }
            _ => return Err(ImportError::Url),
        };
        let channel = in_time(within, async { endpoint.connect().await.map_err(failed) }).await?;
        let client = Grpc::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let mut connection = Self { options: options.into(), client, token: None, within };
        connection.log_in().await?;
        Ok(connection)
    }

    async fn log_in(&mut self) -> Result<(), Status> {
        let Some((name, password)) = self.options.user.clone() else { return Ok(()) };
        self.token = None;
        let Authenticated { token, .. } =
            self.once("Auth/Authenticate", Authenticate { name, password }).await?;
        self.token.insert(token.try_into().map_err(failed)?).set_sensitive(true);
        Ok(())
    }

    /// `method` is `SERVICE/METHOD`.
    pub(super) async fn call<T: Message + Default + 'static>(
        &mut self,
        method: &str,
        request: &(impl Message + Clone + 'static),
    ) -> Result<T, Status> {
        match self.once(method, request.clone()).await {
            // The token expires after some minutes, so log in again.
            Err(status) if status.code() == Code::Unauthenticated => self.log_in().await?,
            answer => return answer,
        }
        self.once(method, request.clone()).await
    }

    async fn once<T: Message + Default + 'static>(
        &mut self,
        method: &str,
        request: impl Message + 'static,
    ) -> Result<T, Status> {
        let within = self.within;
        let call = async { next(&mut self.send(method, stream::iter([request])).await?).await };
        in_time(within, call).await
    }

    /// Starts a call whose request stays open after its first message.
    pub(super) async fn stream<T: Message + Default + 'static>(
        &mut self,
        method: &str,
        first: impl Message + 'static,
    ) -> Result<Streaming<T>, Status> {
        self.log_in().await?;
        let requests = stream::iter([first]).chain(stream::pending());
        in_time(self.within, self.send(method, requests)).await
    }

    /// Starts the gRPC call `method`, such as `KV/Range`, and returns the stream of its responses.
    /// A failed connection is reported as `Unavailable`.
    async fn send<R: Message + 'static, T: Message + Default + 'static>(
        &mut self,
        method: &str,
        requests: impl Stream<Item = R> + Send + 'static,
    ) -> Result<Streaming<T>, Status> {
        let mut request = Request::new(requests);
        // Make an etcd member without a leader fail the call, instead of stalling it.
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        let path = format!("/etcdserverpb.{method}").try_into().map_err(failed)?;
        self.client.ready().await.map_err(failed)?;
        match self.client.streaming(request, path, ProstCodec::default()).await {
            Ok(response) => Ok(response.into_inner()),
            // A status with a `source` is a connection error, not the server's answer.
            Err(status) => Err(status.source().map(causes).map_or(status, Status::unavailable)),
        }
    }
}

/// Returns the next message. This is cancel safe.
pub(super) async fn next<T>(messages: &mut Streaming<T>) -> Result<T, Status> {
    messages.message().await?.ok_or_else(|| Status::unavailable("it has ended the call"))
}

async fn in_time<T>(
    within: Duration,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    timeout(within, work).await.unwrap_or_else(|_| Err(Status::unavailable("it does not answer")))
}

fn failed(error: impl Error + 'static) -> Status {
    Status::unavailable(causes(&error))
}

/// Joins the messages of `error` and its sources, without immediate repetitions.
fn causes(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    let mut texts: Vec<_> = causes.map(ToString::to_string).collect();
    texts.dedup();
    texts.join(": ")
}

fn unusable(path: &Path, problem: impl ToString) -> ImportError {
    ImportError::File { path: path.into(), problem: problem.to_string() }
}

/// Loads the CA certificate `authority`, and the client's `identity` (its certificate file and key
/// file) if given.
///
/// The files are validated here, because tonic's errors do not name the file and can quote a
/// private key.
fn tls(
    authority: &Path,
    identity: Option<&(PathBuf, PathBuf)>,
) -> Result<ClientTlsConfig, ImportError> {
    let read = |path: &Path| std::fs::read(path).map_err(|error| unusable(path, error));
    let certificates = |path: &Path| {
        let pem = read(path)?;
        match CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() {
            Ok(found) if !found.is_empty() => Ok(pem),
            _ => Err(unusable(path, "it has no certificate in PEM")),
        }
    };
    let config =
        ClientTlsConfig::new().ca_certificate(Certificate::from_pem(certificates(authority)?));
    let Some((certificate, key_file)) = identity else { return Ok(config) };
    let key = read(key_file)?;
    PrivateKeyDer::from_pem_slice(&key).map_err(|_| unusable(key_file, "it has no key in PEM"))?;
    Ok(config.identity(Identity::from_pem(certificates(certificate)?, key)))
}
