//! The key with which a principal proves its name to nodes that do not trust each other.

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use quorate_replicator::limits::RUN_SIGNATURE_BYTES_MAX;
use quorate_replicator::{SessionId, Signer};

use super::principal;
use super::wire::{Attributed, session_bytes};

type Sign = dyn Fn(&[u8]) -> io::Result<Vec<u8>> + Send + Sync;

/// A principal's name with its signing key.
///
/// The key signs the id of a session once. With signed frames, that id is the hash of another key,
/// which signs each call. A node can therefore neither forge nor alter a frame of the principal.
#[derive(Clone)]
pub struct PrincipalKey {
    principal: Arc<str>,
    sign: Arc<Sign>,
}

impl PrincipalKey {
    /// Creates the key of `principal` from a function that signs a message.
    pub fn new(
        principal: &str,
        sign: impl Fn(&[u8]) -> io::Result<Vec<u8>> + Send + Sync + 'static,
    ) -> Self {
        Self { principal: principal.into(), sign: Arc::new(sign) }
    }

    /// Makes `signer` attribute each of its operations to this principal.
    ///
    /// # Errors
    ///
    /// The name is invalid, or signing failed.
    pub fn attach(&self, signer: Signer) -> io::Result<Signer> {
        let attribute = self.sign_session(signer.session())?;
        Ok(signer.with_payloads(attribute))
    }

    /// Signs `session`, and returns a function that attributes a payload of that session.
    pub(crate) fn sign_session(
        &self,
        session: SessionId,
    ) -> io::Result<impl Fn(&[u8]) -> Bytes + Send + Sync + use<>> {
        principal::check_name(&self.principal).map_err(io::Error::other)?;
        let signature = (self.sign)(&session_bytes(&self.principal, session))?;
        if signature.len() > RUN_SIGNATURE_BYTES_MAX {
            return Err(io::Error::other("the signature of the principal is too long"));
        }
        let principal = Arc::clone(&self.principal);
        Ok(move |payload: &[u8]| {
            // A retry signs its frame again, possibly in another session.
            let operation = Attributed::decode(payload).map_or(payload, |it| it.operation);
            Attributed { principal: &principal, signature: &signature, operation }.encode()
        })
    }
}

impl fmt::Debug for PrincipalKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrincipalKey").field("principal", &self.principal).finish_non_exhaustive()
    }
}
