//! The TLS keys and clients that a node refuses. Its transport and its ports observe them.
//!
//! The node also keeps them in a file, because it accepts connections before it has replayed its
//! log.
//!
//! A node with `node.operators` enforces a new revocation only against clients, until its operators
//! approve it. One administrator could otherwise cut off validators, which no later write could
//! undo. This restriction is local: the replicated policy is the same on all nodes.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_replicator::support::key_file::{REVOKED_CLIENT, REVOKED_IF_CLIENT};
use quorate_replicator::{OpenError, Transport};
use quorate_shard::access::Policy;
use quorate_shard::{PolicyObserver, Shards, ShardsInternals as _};
use tokio::sync::watch;

use crate::Config;
use crate::problem_kind::ProblemKind;
use crate::problems::Reports;
use crate::start_file::{self, StartFile};

const FILE: &str = "REVOKED";

/// How soon the node tries again to write the file.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// All revocations that a node knows. The set only grows.
#[derive(Debug)]
pub(crate) struct Revocations {
    known: watch::Sender<BTreeSet<String>>,
    /// Weak, because the transport owns the services that own the shards.
    transport: Option<Weak<dyn Transport>>,
    /// The keys whose revocation also applies to nodes and issuers. `None` approves all
    /// revocations.
    approved: Option<Vec<String>>,
}

impl Revocations {
    fn new(config: &Config, transport: Option<&Arc<dyn Transport>>) -> Self {
        let (known, transport) = (watch::Sender::default(), transport.map(Arc::downgrade));
        let approved =
            (!config.node.operators.is_empty()).then(|| config.node.approved_revocations.clone());
        Self { known, transport, approved }
    }

    /// Begins with the stored revocations, and adds those of each policy as it is applied.
    pub(crate) fn load(
        config: &Config,
        transport: Option<&Arc<dyn Transport>>,
        shards: Option<&Shards>,
    ) -> Result<Arc<Self>, OpenError> {
        let revocations = Arc::new(Self::new(config, transport));
        let stored = start_file::read(config, FILE)?.unwrap_or_default();
        revocations.add(stored.lines());
        revocations
            .add_of_policy(stored.lines().filter_map(|it| it.strip_prefix(REVOKED_IF_CLIENT)));
        if let Some(shards) = shards {
            shards.observe_policies(Arc::clone(&revocations) as _);
        }
        Ok(revocations)
    }

    /// Returns a receiver that follows the set of revocations.
    pub(crate) fn watch(&self) -> watch::Receiver<BTreeSet<String>> {
        self.known.subscribe()
    }

    /// Like [`add`](Self::add), but a revocation without approval applies only to clients.
    fn add_of_policy<'a>(&self, revocations: impl Iterator<Item = &'a str>) -> usize {
        let Some(approved) = &self.approved else { return self.add(revocations) };
        let narrowed = Vec::from_iter(revocations.map(|it| {
            let is_whole = it.starts_with(REVOKED_CLIENT) || approved.iter().any(|id| id == it);
            if is_whole { it.to_owned() } else { format!("{REVOKED_IF_CLIENT}{it}") }
        }));
        self.add(narrowed.iter().map(String::as_str))
    }

    /// Returns how many of `revocations` were new.
    fn add<'a>(&self, revocations: impl Iterator<Item = &'a str>) -> usize {
        let (mut new, transport) = (Vec::new(), self.transport.as_ref().and_then(Weak::upgrade));
        // The lock keeps another group from applying a write before the transport has the new
        // revocations.
        self.known.send_if_modified(|known| {
            new.extend(revocations.filter(|it| !known.contains(*it)).map(String::from));
            known.extend(new.iter().cloned());
            transport.iter().filter(|_| !new.is_empty()).for_each(|it| it.revoked(&new));
            !new.is_empty()
        });
        new.len()
    }

    /// Adds the keys that a network transport refuses by itself, such as those of a secret.
    #[cfg(feature = "quic")]
    pub(crate) async fn follow(
        self: Arc<Self>,
        mut identities: watch::Receiver<Arc<crate::tls::Identity>>,
    ) {
        identities.mark_changed();
        while identities.changed().await.is_ok() {
            let identity = Arc::clone(&identities.borrow_and_update());
            self.add(identity.revoked().iter().map(String::as_str));
        }
    }

    /// Returns the task that stores the revocations. The node must have its directory open.
    pub(crate) fn keep_stored(
        &self,
        config: &Config,
        reports: Arc<Reports>,
    ) -> impl Future<Output = ()> + use<> {
        let (mut file, mut known) = (StartFile::new(config, FILE), self.watch());
        async move {
            loop {
                let text = known.borrow_and_update().iter().flat_map(|it| [it, "\n"]).collect();
                let failure = file.write(text).await.err().map(|error| error.to_string());
                reports.set(ProblemKind::RevocationNotStored, failure.clone());
                if failure.is_some() {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                } else if known.changed().await.is_err() {
                    return;
                }
            }
        }
    }
}

impl PolicyObserver for Revocations {
    fn observe(&self, policy: &Policy) {
        if let new @ 1.. = self.add_of_policy(policy.revocations()) {
            let exception = self
                .approved
                .as_ref()
                .map(|_| "; those of nodes and issuers only if node.approved_revocations has them");
            tracing::info!(
                "the node refuses {new} more revoked keys{}",
                exception.unwrap_or_default()
            );
        }
    }
}

/// Makes the restored directory of `config` refuse what `policy` revokes.
///
/// # Errors
///
/// The file cannot be written.
pub async fn store_revocations(config: &Config, policy: &Policy) -> std::io::Result<()> {
    let revocations = Revocations::new(config, None);
    revocations.add_of_policy(policy.revocations());
    let text = revocations.known.borrow().iter().flat_map(|it| [it, "\n"]).collect();
    StartFile::new(config, FILE).write(text).await.map_err(std::io::Error::other)
}
