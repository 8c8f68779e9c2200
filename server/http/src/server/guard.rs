//! The node state from which a port decides which clients to refuse, and whether to serve at all.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate::tls::Identity;
use quorate_client::LifeCycle;
use tokio::sync::watch;

use crate::server::served::AnyNode;

/// The stage of a node, its revocations, and its identity.
#[derive(Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "only this workspace uses it")]
pub struct Guard {
    /// The stage of the node, which determines the requests that the port may serve.
    pub life: LifeCycle,
    /// The keys and clients to refuse.
    pub revocations: Option<watch::Receiver<BTreeSet<String>>>,
    /// The identity, which a port presents if the node issues its own certificate.
    pub identities: Option<watch::Receiver<Arc<Identity>>>,
}

impl Guard {
    pub(crate) fn of(node: &AnyNode) -> Self {
        Self {
            life: node.life_cycle().clone(),
            revocations: Some(node.revocations()),
            identities: node.identities(),
        }
    }
}
