//! The server's TLS certificates and tokens, which can be reloaded.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use quorate::tls::Identity;
use quorate::{Config, HttpConfig, HttpTls, NetworkConfig, ProblemKind, builtin};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::ServerError;
use crate::served::AnyNode;
use crate::tokens::Tokens;

/// The credentials in use. Open connections and running requests are checked again at each reload.
#[derive(Default)]
pub(crate) struct Credentials {
    /// The settings that name the files; `None` if the server does not authenticate.
    sources: Option<(HttpConfig, NetworkConfig)>,
    /// The TLS side of the server, and the identity that lists the trusted authorities.
    tls: watch::Sender<Option<(TlsAcceptor, Identity)>>,
    tokens: watch::Sender<Tokens>,
}

impl Credentials {
    pub(crate) fn load(config: &Config) -> Result<Self, ServerError> {
        let sources = Some((config.http.clone(), builtin::network(config)?));
        let credentials = Self { sources, ..Self::default() };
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
        if let Some(node) = node {
            let failure = reloaded.as_ref().err();
            let message = failure.map(|error| format!("the HTTP server cannot reload: {error}"));
            node.report_problem(ProblemKind::HttpReloadFailed, message);
        }
        reloaded
    }

    fn reload(&self) -> Result<(), ServerError> {
        let Some((http, network)) = &self.sources else { return Ok(()) };
        // An expired certificate must not keep an operator from revoking a token.
        let tokens = self.reload_tokens(http);
        self.reload_tls(http, network).and(tokens)
    }

    fn reload_tokens(&self, http: &HttpConfig) -> Result<(), ServerError> {
        if let Some(path) = if_set(&http.tokens_file) {
            self.tokens.send_replace(Tokens::load(path)?);
        }
        Ok(())
    }

    fn reload_tls(&self, http: &HttpConfig, network: &NetworkConfig) -> Result<(), ServerError> {
        if http.tls != HttpTls::On {
            return Ok(());
        }
        let node =
            Identity::load(&network.authority_file, &network.certificate_file, &network.key_file)?;
        let mut tls =
            node.https_config(if_set(&http.certificate_file).zip(if_set(&http.key_file)))?;
        tls.alpn_protocols = vec![b"http/1.1".into(), b"http/1.0".into()];
        self.tls.send_replace(Some((Arc::new(tls).into(), node)));
        Ok(())
    }

    /// Returns the TLS side of the server, or `None` if it speaks plain HTTP.
    pub(crate) fn tls(&self) -> Option<TlsAcceptor> {
        self.tls.borrow().as_ref().map(|(acceptor, _)| acceptor.clone())
    }

    /// Waits until a client's TLS certificate is no longer trusted, and returns the reason.
    pub(crate) async fn distrust(&self, certificate: &[u8]) -> String {
        let mut tls = self.tls.subscribe();
        loop {
            let trust = tls.borrow_and_update().as_ref().map(|(_, it)| it.trusts_for(certificate));
            match trust.expect("only a server with TLS gets certificates") {
                Ok(left) => drop(timeout(left, tls.changed()).await),
                Err(reason) => return reason,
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
pub(crate) struct ValidToken {
    pub(crate) name: Arc<str>,
    secret: Vec<u8>,
    tokens: watch::Receiver<Tokens>,
}

impl ValidToken {
    /// Completes when a reload removes the token, or gives it another name.
    pub(crate) async fn removed(&mut self) {
        while self.tokens.changed().await.is_ok()
            && self.tokens.borrow_and_update().name_of(&self.secret).as_ref() == Some(&self.name)
        {
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("required", &self.are_required())
            .finish_non_exhaustive()
    }
}

fn if_set(path: &Path) -> Option<&Path> {
    Some(path).filter(|path| !path.as_os_str().is_empty())
}
