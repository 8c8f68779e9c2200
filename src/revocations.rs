//! Makes the transport refuse the TLS keys that the access policy revokes.
//!
//! The node also keeps them in a file, because it accepts connections before it has replayed its
//! log.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_replicator::Transport;
use quorate_shard::Shards;

use crate::network::{self, Network};
use crate::note_file::NoteFile;
use crate::problems::Reports;
use crate::{Config, ProblemKind};

/// How often the node looks for a new policy.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct Revocations {
    /// Weak, because the transport owns the task.
    network: Weak<Network>,
    shards: Shards,
    reports: Arc<Reports>,
    file: NoteFile,
    keys: BTreeSet<String>,
}

impl Revocations {
    /// Makes the transport refuse the stored keys. Returns `None` on a node without TLS or policy.
    pub(crate) fn load(
        config: &Config,
        transport: Option<&Arc<dyn Transport>>,
        shards: Option<&Shards>,
        reports: &Arc<Reports>,
    ) -> Option<Self> {
        let (network, shards) = (network::transport(transport?)?, shards?.clone());
        let file = NoteFile::new(config, "REVOKED");
        let keys: BTreeSet<_> = file.read().lines().map(String::from).collect();
        network.revoke(keys.clone());
        Some(Self {
            network: Arc::downgrade(&network),
            shards,
            reports: Arc::clone(reports),
            file,
            keys,
        })
    }

    /// Starts the task that follows the policy. The node must have its directory open.
    pub(crate) fn follow(self) {
        if let Some(network) = self.network.upgrade() {
            network.spawn(self.run());
        }
    }

    async fn run(mut self) {
        let (mut seen, mut is_stored) = (Arc::default(), true);
        loop {
            let policy = self.shards.policies().swap_remove(0);
            if !Arc::ptr_eq(&seen, &policy) {
                let new = policy.revoked_keys().filter(|(id, _)| !self.keys.contains(*id));
                let new: Vec<_> = new.map(|(id, _)| id.to_owned()).collect();
                if let Some(network) = self.network.upgrade().filter(|_| !new.is_empty()) {
                    tracing::info!(node = %network.node(), "refuses {} more revoked keys", new.len());
                    network.revoke(new.clone());
                    self.keys.extend(new);
                    is_stored = false;
                }
                seen = policy;
            }
            if !is_stored {
                let written =
                    self.file.write(self.keys.iter().map(|id| format!("{id}\n")).collect()).await;
                is_stored = written.is_ok();
                self.reports.set(ProblemKind::RevocationNotStored, written.err());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
