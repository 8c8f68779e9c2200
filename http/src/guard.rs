//! What a port follows while it serves: whom to refuse, and when to serve at all.

use std::sync::Arc;

use quorate::LifeCycle;
use quorate::tls::Identity;
use tokio::sync::watch;

use crate::served::AnyNode;

/// The stage of a node, and its identity with the keys that it refuses.
#[derive(Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "only this workspace uses it")]
pub struct Guard {
    /// The stage.
    pub life: LifeCycle,
    /// The identity, if there is TLS.
    pub identities: Option<watch::Receiver<Arc<Identity>>>,
}

impl Guard {
    pub(crate) fn of(node: &AnyNode) -> Self {
        Self { life: node.life_cycle().clone(), identities: node.identities() }
    }
}
