//! The server's TLS certificates and tokens, which can be reloaded.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quorate::config::{EtcdConfig, HttpConfig};
use quorate::status::ProblemKind;
use quorate::tls::{CertificateInfo, CredentialError, Identity, Subject};
use quorate::{ClientConfig, Config, HttpTls, NetworkConfig, NodeError, builtin};
use quorate_transport_quic::{ForeignAuthorities, Renewals, TrustError};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::server::ServerError;
use crate::server::served::AnyNode;
use crate::server::tokens::Tokens;

/// Why the server does not trust the TLS certificate of a client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    /// The certificate cannot be parsed.
    #[error(transparent)]
    Unreadable(#[from] CredentialError),
    #[error("the certificate is revoked")]
    Revoked,
    /// The certificate fails verification, for example because of its issuer or its dates.
    #[error(transparent)]
    Untrusted(#[from] TrustError),
}

/// The parts load separately: an expired certificate must not keep a token from being revoked.
#[derive(Clone, Copy)]
enum Part {
    Tls,
    Tokens,
}

/// The credentials in use. Open connections and running requests are checked again at each reload.
#[derive(Default)]
pub(crate) struct Credentials {
    /// The settings that name the files; `None` if the server does not authenticate.
    sources: Option<(HttpConfig, NetworkConfig)>,
    /// A temporary identity for the time until the node has started. Set only if the node issues
    /// its own TLS certificate.
    provisional: Option<Identity>,
    /// For each [`Part`], its files, and why its last reload has failed.
    renewals: [Renewals; 2],
    failures: Mutex<[Option<String>; 2]>,
    /// Whether the TLS handshake offers HTTP/2.
    has_http2: bool,
    /// The further TLS settings, if this is the port of the etcd API.
    etcd: EtcdConfig,
    foreign: watch::Sender<Option<Arc<ForeignAuthorities>>>,
    /// The keys and clients to refuse. They are set when the server starts.
    revocations: OnceLock<watch::Receiver<BTreeSet<String>>>,
    /// The identity of the node. It is set when the server starts.
    node: OnceLock<watch::Receiver<Arc<Identity>>>,
    /// The TLS side of the server, and the identity that lists the trusted authorities.
    tls: watch::Sender<Option<(TlsAcceptor, Identity)>>,
    tokens: watch::Sender<Tokens>,
    /// For each loaded certificate file: its setting, such as `http.certificate_file`, and the
    /// certificate in it that expires first.
    first_to_expire: watch::Sender<Vec<(&'static str, CertificateInfo)>>,
}

impl Credentials {
    pub(crate) fn load(config: &Config) -> Result<Self, ServerError> {
        Self::load_from(config, None, None)
    }

    /// Loads the credentials, with the TLS identity of `client` if given, or else of the node.
    /// HTTP/2 is offered only if `port` is set.
    pub(crate) fn load_from(
        config: &Config,
        client: Option<&ClientConfig>,
        port: Option<EtcdConfig>,
    ) -> Result<Self, ServerError> {
        let mut network = NetworkConfig::default();
        match client {
            None => network = builtin::network(config)?,
            Some(client) => {
                network.authority_file.clone_from(&client.authority_file);
                network.certificate_file.clone_from(&client.certificate_file);
                network.key_file.clone_from(&client.key_file);
            }
        }
        let (http, has_http2, etcd) =
            (config.http.clone(), port.is_some(), port.unwrap_or_default());
        let has_secret = http.tls == HttpTls::On && client.is_none() && config.cluster.has_secret();
        let provisional = has_secret.then(|| builtin::nameless_identity(config)).transpose()?;
        let files = [
            &network.authority_file,
            &network.certificate_file,
            &network.key_file,
            &http.certificate_file,
            &http.key_file,
            &etcd.certificate_file,
            &etcd.key_file,
            &etcd.client_authority_file,
        ];
        let renewals = [
            Renewals::of(files.into_iter().filter(|_| http.tls == HttpTls::On)),
            Renewals::of([&http.tokens_file].into_iter().filter(|it| if_set(it).is_some())),
        ];
        let sources = Some((http, network));
        let credentials =
            Self { sources, provisional, renewals, has_http2, etcd, ..Self::default() };
        credentials.reload()?;
        Ok(credentials)
    }

    /// Loads only the tokens, for routes whose server has its own TLS.
    pub(crate) fn load_tokens(config: &Config) -> Result<Self, ServerError> {
        let mut config = config.clone();
        config.http.tls = HttpTls::Proxy;
        Self::load(&config)
    }

    /// Returns the credentials of a server without TLS and authentication.
    pub(crate) fn none_required() -> Self {
        Self::default()
    }

    pub(crate) fn are_required(&self) -> bool {
        self.sources.is_some()
    }

    /// Reads the files again. A failure becomes a problem of `node`, until the next success.
    pub(crate) fn reload_and_report(&self, node: Option<&AnyNode>) -> Result<(), ServerError> {
        let reloaded = self.reload();
        node.into_iter().for_each(|node| self.report(node));
        reloaded
    }

    /// Reads the TLS certificates and the tokens again whenever their files have changed.
    pub(crate) async fn follow_files(self: Arc<Self>, node: Option<Weak<AnyNode>>) {
        let follow = |part: Part| {
            let (credentials, node) = (Arc::clone(&self), node.clone());
            self.renewals[part as usize].clone().follow("a port", move || {
                let reloaded = credentials.reload_part(part);
                node.iter().filter_map(Weak::upgrade).for_each(|node| credentials.report(&node));
                reloaded
            })
        };
        tokio::join!(follow(Part::Tls), follow(Part::Tokens));
    }

    fn reload(&self) -> Result<(), ServerError> {
        let (tokens, tls) = (self.reload_part(Part::Tokens), self.reload_part(Part::Tls));
        // The error of the tokens comes first, because it says who still has access.
        tokens.and(tls)
    }

    fn reload_part(&self, part: Part) -> Result<(), ServerError> {
        let Some((http, network)) = &self.sources else { return Ok(()) };
        // The lock also keeps a slow reload from undoing a later one.
        let mut failures = self.failures.lock();
        let reloaded = match part {
            Part::Tls => self.reload_tls(http, network),
            Part::Tokens => self.reload_tokens(http),
        };
        failures[part as usize] = reloaded.as_ref().err().map(ToString::to_string);
        reloaded
    }

    /// Updates the node's status with the failures of the last reload, or clears that problem if
    /// there were none. Also reports the certificates' expiry.
    fn report(&self, node: &AnyNode) {
        let failures = self.failures.lock();
        let message = |failure| format!("the HTTP server cannot reload: {failure}");
        let failures = failures.iter().flatten().map(message);
        node.report_problem(ProblemKind::HttpReloadFailed, failures.reduce(|a, b| a + ". " + &b));
        self.report_certificates(node);
    }

    /// Passes the node the certificate that expires first in each loaded file, so that its status
    /// and metrics can warn in time.
    fn report_certificates(&self, node: &AnyNode) {
        let all = self.first_to_expire.borrow();
        all.iter().for_each(|(key, info)| node.report_certificate(key, info));
    }

    fn reload_tokens(&self, http: &HttpConfig) -> Result<(), ServerError> {
        let Some(path) = if_set(&http.tokens_file) else { return Ok(()) };
        // Requests must not wait for the file.
        let mut tokens = self.tokens.borrow().clone();
        let reloaded = tokens.reload(path);
        self.tokens.send_replace(tokens);
        reloaded
    }

    /// Reads the TLS files again, and uses them for new connections. Does nothing without TLS.
    fn reload_tls(&self, http: &HttpConfig, network: &NetworkConfig) -> Result<(), ServerError> {
        if http.tls != HttpTls::On {
            return Ok(());
        }
        // The etcd port may also trust client certificates of other (foreign) authorities.
        let load =
            |file| ForeignAuthorities::load(file, self.etcd.principals().unwrap_or_default());
        let foreign = if_set(&self.etcd.client_authority_file).map(load).transpose()?.map(Arc::new);
        // Get the node's TLS identity. A node that issues its own certificate has no files, and
        // uses a provisional identity until it has started.
        let node = match (&self.provisional, self.of_node()) {
            (Some(_), Some(node)) => (*node).clone(),
            (Some(provisional), None) => provisional.clone(),
            (None, _) => {
                let NetworkConfig { authority_file, certificate_file, key_file, .. } = network;
                Identity::load(authority_file, certificate_file, key_file)?
            }
        };
        let node = self.with_revocations(&node).into_owned();
        // Present the etcd port's own certificate, or else that of `[http]`, or else the node's.
        let own = if_set(&self.etcd.certificate_file).zip(if_set(&self.etcd.key_file));
        let files = own.or_else(|| if_set(&http.certificate_file).zip(if_set(&http.key_file)));
        let mut tls = node.https_config_with(files, foreign.clone(), self.etcd.tls_1_2)?;
        self.foreign.send_replace(foreign);
        // For expiry warnings, record each file's setting and the certificate that expires first.
        let key = if own.is_some() { "etcd.certificate_file" } else { "http.certificate_file" };
        let authority = ("etcd.client_authority_file", if_set(&self.etcd.client_authority_file));
        let loaded = [(key, files.map(|(certificate, _)| certificate)), authority].into_iter();
        let first = loaded.filter_map(|(key, file)| {
            Some((
                key,
                CertificateInfo::read(file?).ok()?.into_iter().min_by_key(|it| it.not_after)?,
            ))
        });
        self.first_to_expire.send_replace(first.collect());
        let protocols = self.has_http2.then_some("h2").into_iter().chain(["http/1.1", "http/1.0"]);
        tls.alpn_protocols = protocols.map(Vec::from).collect();
        self.tls.send_replace(Some((Arc::new(tls).into(), node)));
        Ok(())
    }

    /// Returns `identity` with the current revocations added.
    fn with_revocations<'a>(&self, identity: &'a Identity) -> Cow<'a, Identity> {
        match self.revocations.get().map(watch::Receiver::borrow) {
            Some(all) if !all.is_subset(identity.revoked()) => {
                Cow::Owned(identity.clone().refusing(all.clone()))
            }
            _ => Cow::Borrowed(identity),
        }
    }

    fn of_node(&self) -> Option<Arc<Identity>> {
        self.node.get().map(|identities| Arc::clone(&identities.borrow()))
    }

    /// Adopts the node's revocations, and its TLS certificate if the cluster has a secret. Returns
    /// the task that keeps both up to date.
    pub(crate) fn follow(
        self: &Arc<Self>,
        revocations: Option<watch::Receiver<BTreeSet<String>>>,
        identities: Option<watch::Receiver<Arc<Identity>>>,
        node: Option<&Arc<AnyNode>>,
    ) -> Result<impl Future<Output = ()> + use<>, ServerError> {
        let mut revocations = revocations.map(|it| self.revocations.get_or_init(|| it).clone());
        let mut identities = identities.map(|it| self.node.get_or_init(|| it).clone());
        if self.provisional.is_some() && identities.is_none() && node.is_some() {
            let problem = "the node was opened without the cluster's secret".into();
            return Err(NodeError::Transport { kind: "none".into(), problem }.into());
        }
        self.take_identity()?;
        node.into_iter().for_each(|node| self.report_certificates(node));
        let (credentials, node) = (Arc::clone(self), node.map(Arc::downgrade));
        Ok(async move {
            loop {
                tokio::select! {
                    true = changed(&mut revocations) => {}
                    true = changed(&mut identities) => {}
                    else => return,
                }
                if let (Err(_), Some(node)) =
                    (credentials.take_identity(), node.as_ref().and_then(Weak::upgrade))
                {
                    credentials.report(&node);
                }
            }
        })
    }

    fn take_identity(&self) -> Result<(), ServerError> {
        let is_outdated = |own: &Identity| matches!(self.with_revocations(own), Cow::Owned(_));
        let has_revoked = self.tls.borrow().as_ref().is_some_and(|(_, own)| is_outdated(own));
        if has_revoked || self.provisional.is_some() { self.reload_part(Part::Tls) } else { Ok(()) }
    }

    /// Returns the TLS side of the server, or `None` if it speaks plain HTTP.
    pub(crate) fn tls(&self) -> Option<TlsAcceptor> {
        self.tls.borrow().as_ref().map(|(acceptor, _)| acceptor.clone())
    }

    /// Returns whom a client's certificate names, and for how long, or why it is not trusted.
    pub(crate) fn trust(
        &self,
        chain: &[CertificateDer<'_>],
    ) -> Result<(Option<Subject>, Duration), CertificateError> {
        let tls = self.tls.borrow();
        let (_, own) = tls.as_ref().expect("only a server with TLS gets certificates");
        // The handshake may have missed a revocation, for example if a file could not be read.
        let own = self.with_revocations(own);
        let info = CertificateInfo::from_der(&chain[0])?;
        match own.trusts_for(&chain[0]) {
            _ if info.is_revoked(own.revoked()) => Err(CertificateError::Revoked),
            Ok(left) => Ok((info.subject, left)),
            Err(reason) => {
                let foreign = self.foreign.borrow();
                let checked = foreign.as_ref().and_then(|foreign| foreign.check(chain, &own));
                Ok(checked.ok_or(reason)??)
            }
        }
    }

    /// Waits until a certificate no longer stands for `subject`, and returns the reason.
    pub(crate) async fn distrust(
        &self,
        chain: &[CertificateDer<'_>],
        subject: Option<&Subject>,
    ) -> String {
        let (mut tls, mut revocations) = (self.tls.subscribe(), self.revocations.get().cloned());
        loop {
            let left = match self.trust(chain) {
                Ok((now, left)) if now.as_ref() == subject => left,
                Ok(_) => return "the certificate names another principal now".into(),
                Err(error) => return error.to_string(),
            };
            // Watch the revocations directly, because the node publishes one before it applies any
            // later write.
            tokio::select! {
                _ = timeout(left, tls.changed()) => {}
                true = changed(&mut revocations) => {}
            }
        }
    }

    /// Returns `None` if the token is unknown.
    pub(crate) fn check_token(&self, secret: Vec<u8>) -> Option<ValidToken> {
        let mut tokens = self.tokens.subscribe();
        let name = tokens.borrow_and_update().name_of(&secret)?;
        Some(ValidToken { name, secret, tokens })
    }
}

/// The token of a request, which was valid when the request began.
pub struct ValidToken {
    pub(crate) name: Arc<str>,
    secret: Vec<u8>,
    tokens: watch::Receiver<Tokens>,
}

impl ValidToken {
    /// Returns the principal that the token names.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Completes when a reload removes the token, or gives it another name.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn removed(&mut self) {
        while self.tokens.changed().await.is_ok()
            && self.tokens.borrow_and_update().name_of(&self.secret).as_ref() == Some(&self.name)
        {
        }
    }
}

impl fmt::Debug for ValidToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ValidToken").field("name", &self.name).finish_non_exhaustive()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("required", &self.are_required())
            .finish_non_exhaustive()
    }
}

/// Waits for the next value. Returns `false` if there can be none.
async fn changed<T>(values: &mut Option<watch::Receiver<T>>) -> bool {
    let Some(values) = values else { return false };
    values.changed().await.is_ok()
}

fn if_set(path: &Path) -> Option<&Path> {
    Some(path).filter(|path| !path.as_os_str().is_empty())
}
