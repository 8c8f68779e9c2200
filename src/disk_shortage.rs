//! Describes a shortage of disk space: how much is missing, and who holds the rest.
//!
//! A node keeps free space in reserve for its next checkpoints, and refuses ordinary writes while
//! it lacks that space. The *holder* of the log is what keeps it from being trimmed, such as a slow
//! peer.

use quorate_replicator::{Health, LogHolder, Metrics, NodeId, Remedy, SpaceMetrics, Status};

/// Less free space is a problem even if the node needs no more. An alert has the same threshold.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// Returns the message of the problem `disk_space_low`, if the node has it.
pub(crate) fn describe(status: &Status, metrics: &Metrics) -> Option<String> {
    // Corrupt data that the node has moved aside takes the space that it needs.
    if metrics.damage.remedy == Some(Remedy::RemoveSetAside) {
        return Some(
            "the node needs the space that the directories `damaged-N` take on its disk".into(),
        );
    }
    let SpaceMetrics { checkpoint_bytes, reserved_bytes, missing_bytes, log_holder, .. } =
        metrics.space;
    let holder = log_holder.map(|holder| name(holder, status));
    // `holder` names what keeps the log from being trimmed, such as a slow peer. It is set only if
    // space was short in the last ten minutes.
    //
    // Even if this node lacks no space now, report full voters, a recent shortage, or low space.
    if missing_bytes == 0 {
        if let Some(voter) = metrics.full_voter {
            return Some(format!(
                "too many voters are out of disk space, among them {voter}, so this node refuses \
                 ordinary writes, too; the status of each says what it needs"
            ));
        }
        if status.health == Health::StorageFull && holder.is_none() {
            return Some(
                "writes have just found no disk space; if that lasts although bytes are free, check \
                 the quota and the inodes (`df -i`)"
                    .into(),
            );
        }
        let free = metrics.disk_free_bytes?;
        let only = format!("only {} MiB are free on the disk", free >> 20);
        return match holder {
            Some(holder) => Some(format!(
                "in the last ten minutes, the disk had too little free space to keep the log for \
                 {holder}; {} MiB are free",
                free >> 20
            )),
            None => (free < FREE_BYTES_MIN).then_some(only),
        };
    }
    let [missing, log, checkpoints, reserved] =
        [missing_bytes, metrics.log_bytes, checkpoint_bytes, reserved_bytes].map(mib);
    let kept_for = holder.map(|holder| format!(" for {holder}")).unwrap_or_default();
    Some(format!(
        "the node needs {missing} MiB more on its disk, and refuses ordinary writes; the log \
         takes {log} MiB{kept_for}, the checkpoints take {checkpoints} MiB, and the next ones \
         may add {reserved} MiB"
    ))
}

const fn mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

fn name(holder: LogHolder, status: &Status) -> String {
    match holder {
        LogHolder::DamagedCheckpoint => "the rebuilding of a corrupt checkpoint".into(),
        LogHolder::Retention => "subscribers (`[retain]`)".into(),
        LogHolder::Backup => "a running backup".into(),
        LogHolder::Peer => match furthest_behind(status) {
            Some(peer) => format!("{peer}, which lags"),
            None => "a peer that lags".into(),
        },
        _ => "the next checkpoint".into(),
    }
}

fn furthest_behind(status: &Status) -> Option<NodeId> {
    let peers = status.groups.iter().flat_map(|group| &group.peers);
    let (lag, peer) = peers.filter_map(|peer| Some((peer.lag?, peer.node))).max()?;
    (lag > 0).then_some(peer)
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{Durability, GroupId, GroupStatus, PeerStatus, Role};

    use super::*;

    #[test]
    fn message_says_what_is_missing_and_who_holds_the_log() {
        let mut status = Status::new(NodeId::new(1), "raft", Durability::Disk, Health::Ready);
        status.groups.push(GroupStatus::new(GroupId::new(0), Role::Leader));
        for (node, lag) in [(2, 900), (3, 1)] {
            let mut peer = PeerStatus::new(NodeId::new(node));
            peer.lag = Some(lag);
            status.groups[0].peers.push(peer);
        }
        let mut metrics = Metrics::default();
        assert_eq!(describe(&status, &metrics), None);
        metrics.disk_free_bytes = Some(5 << 20);
        assert_eq!(describe(&status, &metrics).unwrap(), "only 5 MiB are free on the disk");

        let mut full = status.clone();
        full.health = Health::StorageFull;
        assert!(describe(&full, &metrics).unwrap().contains("inodes"));

        (metrics.disk_free_bytes, metrics.space.log_holder) =
            (Some(2 << 30), Some(LogHolder::Peer));
        assert!(describe(&status, &metrics).unwrap().contains("the log for n2, which lags"));
        (metrics.space.missing_bytes, metrics.space.log_holder) = (1, Some(LogHolder::Retention));
        let message = describe(&status, &metrics).unwrap();
        assert!(message.contains("needs 1 MiB more") && message.contains("[retain]"), "{message}");
    }
}
