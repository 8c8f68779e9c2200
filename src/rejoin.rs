//! Sets aside data that is corrupt beyond repair, so that the node rejoins as if it had lost its
//! disk.

use std::sync::Arc;

use quorate_host::{DamagedNode, data_dir_info};
use quorate_replicator::{Durability, OpenError, Tolerance, Transport};
use quorate_storage::RealDisk;

use crate::drivers::host_config;
use crate::revocations::Revocations;
use crate::transports::Transports;
use crate::{Config, NodeError};

/// Sets the data aside if an earlier start has found it corrupt beyond repair, and the settings
/// allow the node to rejoin.
pub(crate) async fn set_aside_if_damaged(
    config: &Config,
    transports: &Transports,
) -> Result<(), NodeError> {
    let (node, has_secret) = (&config.node, config.cluster.has_secret());
    // Without a secret, only an operator can add an empty Raft node.
    let can_join = has_secret || config.driver.kind == "quorum" && config.transport.kind != "none";
    if !(node.rejoin_if_damaged
        && node.create_if_missing
        && node.durability == Durability::Disk
        && can_join)
    {
        return Ok(());
    }
    let disk = Arc::new(RealDisk::pinned(&node.data_dir));
    let Some(damaged) = DamagedNode::find(disk, &host_config(config))? else { return Ok(()) };
    let mut config = config.clone();
    let Some((transport, founding)) = connect(&mut config, transports).await? else {
        return Ok(());
    };
    let outcome = wait(&damaged, &config, &transport, founding).await;
    transport.close().await;
    Ok(outcome?)
}

/// Opens the transport under the old identity. Also returns the founding, if it is stored.
async fn connect(
    config: &mut Config,
    transports: &Transports,
) -> Result<Option<(Arc<dyn Transport>, Option<u64>)>, NodeError> {
    #[cfg(all(feature = "raft", feature = "quic"))]
    if config.cluster.has_secret() {
        let (founding, _) = crate::forming::stored(config)?;
        return Ok(Some((crate::forming::Forming::open(config).await?.into_damaged(), founding)));
    }
    Ok(transports.open_configured(config).await?.map(|transport| (transport, None)))
}

async fn wait(
    damaged: &DamagedNode,
    config: &Config,
    transport: &Arc<dyn Transport>,
    founding: Option<u64>,
) -> Result<(), OpenError> {
    let (node, damage) = (&config.node, damaged.damage());
    let is_own = data_dir_info(&node.data_dir)?.is_some_and(|it| {
        (it.node, &it.driver) == (transport.local_id(), &config.driver.kind)
            && node.cluster_id().is_none_or(|cluster| cluster == it.cluster)
    });
    if !is_own || transport.peers().is_empty() {
        // Continue with the normal start, which reports the error.
        return Ok(());
    }
    Revocations::load(config, Some(transport), None)?;
    let problem = format!(
        "{damage}; this node joins again once its peers confirm that it is a member, and that each \
         group has a quorum without it; if they cannot, run `quorate recover` on an intact node, \
         or restore a backup"
    );
    tracing::error!("{problem}");
    let tolerance = if config.cluster.has_secret() { Tolerance::Crashes } else { Tolerance::Lies };
    let set_aside = damaged.set_aside(&**transport, tolerance, founding);
    match node.open_within {
        within if within.is_zero() => set_aside.await,
        within => tokio::time::timeout(within, set_aside)
            .await
            .unwrap_or(Err(OpenError::Corrupt { problem })),
    }
}
