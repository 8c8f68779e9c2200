//! The server's TLS certificates and tokens, which can be reloaded.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};

use quorate::tls::Identity;
use quorate::{Config, HttpConfig, HttpTls, QuicConfig, builtin};
use tokio_rustls::TlsAcceptor;

use crate::ServerError;
use crate::tokens::Tokens;

/// The credentials in use. Every update is a single step, so poisoning of a lock is harmless.
#[derive(Default)]
pub(crate) struct Credentials {
    /// The settings that name the files; `None` if the server does not authenticate.
    sources: Option<(HttpConfig, QuicConfig)>,
    tls: RwLock<Option<TlsAcceptor>>,
    tokens: RwLock<Tokens>,
}

impl Credentials {
    pub(crate) fn load(config: &Config) -> Result<Self, ServerError> {
        let sources = Some((config.http.clone(), builtin::quic(config)?));
        let credentials = Self { sources, ..Self::default() };
        credentials.reload()?;
        Ok(credentials)
    }

    /// Returns the credentials of a server without TLS and authentication.
    pub(crate) fn none_required() -> Self {
        Self::default()
    }

    pub(crate) fn are_required(&self) -> bool {
        self.sources.is_some()
    }

    pub(crate) fn reload(&self) -> Result<(), ServerError> {
        let Some((http, quic)) = &self.sources else { return Ok(()) };
        // An expired certificate must not keep an operator from revoking a token.
        let tokens = self.reload_tokens(http);
        self.reload_tls(http, quic).and(tokens)
    }

    fn reload_tokens(&self, http: &HttpConfig) -> Result<(), ServerError> {
        if let Some(path) = if_set(&http.tokens_file) {
            let tokens = Tokens::load(path)?;
            *self.tokens.write().unwrap_or_else(PoisonError::into_inner) = tokens;
        }
        Ok(())
    }

    fn reload_tls(&self, http: &HttpConfig, quic: &QuicConfig) -> Result<(), ServerError> {
        if http.tls != HttpTls::On {
            return Ok(());
        }
        let node = Identity::load(&quic.authority_file, &quic.certificate_file, &quic.key_file)?;
        let mut tls =
            node.https_config(if_set(&http.certificate_file).zip(if_set(&http.key_file)))?;
        tls.alpn_protocols = vec![b"http/1.1".into(), b"http/1.0".into()];
        *self.tls.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(tls).into());
        Ok(())
    }

    /// Returns the TLS side of the server, or `None` if it speaks plain HTTP.
    pub(crate) fn tls(&self) -> Option<TlsAcceptor> {
        self.tls.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn name_of_token(&self, token: &[u8]) -> Option<Arc<str>> {
        self.tokens.read().unwrap_or_else(PoisonError::into_inner).name_of(token)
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
