//! Client keys for signed frames: one deterministic key per session.

use std::collections::HashMap;

use parking_lot::Mutex;
use quorate_certificate::{CallKey, Genesis, Scheme, SigningKey};
use quorate_driver_quorum::simulation;
use quorate_replicator::{Frame, SessionId, Signer};

/// The keys of all sessions in a run.
#[derive(Debug)]
pub(crate) struct CallKeys {
    genesis: Genesis,
    known: Mutex<SessionKeys>,
}

#[derive(Debug, Default)]
struct SessionKeys {
    /// Session ids by the name that the simulator gives the session.
    sessions: HashMap<[u8; 16], SessionId>,
    signers: HashMap<SessionId, Signer>,
}

impl CallKeys {
    /// Creates the key set. The genesis must use Ed25519, whose signatures are deterministic.
    pub(crate) fn new(genesis: Genesis) -> Self {
        assert_eq!(genesis.validators().scheme(), Scheme::Ed25519);
        Self { genesis, known: Mutex::default() }
    }

    /// Returns the id of the named session, creating its key on first use.
    pub(crate) fn session(&self, name: [u8; 16]) -> SessionId {
        let mut known = self.known.lock();
        if let Some(session) = known.sessions.get(&name) {
            return *session;
        }
        let key = SigningKey::from_bytes(&[&[1][..], &name, &name].concat())
            .expect("the key encoding is valid");
        let signer = simulation::signer(CallKey::of(&self.genesis, key));
        let session = signer.session();
        known.sessions.insert(name, session);
        known.signers.insert(session, signer);
        session
    }

    /// Signs a call. All frames must belong to the same session.
    pub(crate) fn sign(&self, frames: &mut [Frame]) {
        let Some(session) = frames.first().map(|frame| frame.id.session) else { return };
        let known = self.known.lock();
        let signer = known.signers.get(&session).expect("every session has a key");
        signer.sign(frames).expect("Ed25519 signing cannot fail");
    }
}
