//! Makes the transport refuse the TLS keys that the access policy revokes.
//!
//! The node also keeps them in a file, because it accepts connections before it has replayed its
//! log.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_shard::Shards;
use quorate_shard::access::{Policy, PolicyObserver};

use crate::network::Network;
use crate::note_file::NoteFile;
use crate::problems::Reports;
use crate::{Config, ProblemKind};

const FILE: &str = "REVOKED";

/// How soon the node tries again to write the file.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Weak, because the transport owns the services that own the shards.
#[derive(Debug)]
struct Refuser(Weak<Network>);

impl PolicyObserver for Refuser {
    fn observe(&self, policy: &Policy) {
        let Some(network) = self.0.upgrade() else { return };
        let identity = Arc::clone(&network.identities().borrow());
        let new = policy.revocations().filter(|it| !identity.revoked().contains(*it));
        let new: Vec<_> = new.map(String::from).collect();
        if !new.is_empty() {
            tracing::info!(node = %network.node(), "refuses {} more revoked keys", new.len());
            network.revoke(new);
        }
    }
}

/// Makes the transport refuse the stored keys, and those of each policy as it is applied.
pub(crate) fn enforce(config: &Config, network: &Arc<Network>, shards: &Shards) {
    network.revoke(NoteFile::new(config, FILE).read().lines().map(String::from));
    shards.observe_policies(Arc::new(Refuser(Arc::downgrade(network))));
}

/// Starts the task that stores the keys. The node must have its directory open.
pub(crate) fn keep_stored(config: &Config, network: &Network, reports: Arc<Reports>) {
    let (mut file, mut identities) = (NoteFile::new(config, FILE), network.identities());
    network.spawn(async move {
        loop {
            let text = identities
                .borrow_and_update()
                .revoked()
                .iter()
                .map(|it| format!("{it}\n"))
                .collect();
            let failure = file.write(text).await.err();
            reports.set(ProblemKind::RevocationNotStored, failure.clone());
            if failure.is_some() {
                tokio::time::sleep(RETRY_INTERVAL).await;
            } else if identities.changed().await.is_err() {
                return;
            }
        }
    });
}

/// Makes the restored directory of `config` refuse what `policy` revokes.
///
/// # Errors
///
/// The file cannot be written.
pub async fn store_revocations(config: &Config, policy: &Policy) -> std::io::Result<()> {
    let text = policy.revocations().flat_map(|it| [it, "\n"]).collect();
    NoteFile::new(config, FILE).write(text).await.map_err(std::io::Error::other)
}
