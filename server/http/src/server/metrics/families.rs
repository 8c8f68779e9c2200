//! The metric families of a node, as `docs/monitoring.md` lists them.
//!
//! Label values are ids of groups and members, or fixed words. No label holds text of a user.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use quorate::Health;
use quorate::plugin::PeerState;
use quorate::status::{GroupMetrics, GroupStatus, LogHolder, ProblemKind, Role};

use super::writer::{Labels, Writer, if_known, label, single};
use crate::server::observation::{Observation, apply_lag};

/// The values of one scrape.
#[derive(Debug)]
pub(super) struct Scrape {
    pub(super) observed: Observation,
}

impl Scrape {
    pub(super) fn write(&self, to: &mut Writer<'_>) -> fmt::Result {
        self.node(to)?;
        self.groups(to)?;
        self.traffic(to)?;
        self.latencies(to)?;
        self.storage(to)?;
        self.cold(to)?;
        self.backups(to)?;
        self.network(to)
    }

    fn node(&self, to: &mut Writer<'_>) -> fmt::Result {
        let Observation { status, metrics, .. } = &self.observed;
        let about = vec![
            ("node", status.node.to_string()),
            ("version", status.version.clone()),
            ("driver", status.driver.clone()),
            ("durability", status.durability.to_string()),
        ];
        to.gauges("quorate_node_info", "The identity of the node.", [(about, 1)])?;
        to.gauges(
            "quorate_ready",
            "Whether the node believes that it can commit.",
            single(u64::from(status.health == Health::Ready)),
        )?;
        let problems = ProblemKind::ALL.iter().map(|kind| {
            let is_present = status.problems.iter().any(|problem| problem.kind == kind.name());
            (label("kind", kind.name()), u64::from(is_present))
        });
        to.gauges("quorate_problem", "Whether the node has a problem of this kind.", problems)?;
        to.gauges(
            "quorate_timeline_info",
            "The timeline of the node's data.",
            status.timeline().map(|timeline| (label("timeline", timeline.id), 1)),
        )?;
        to.gauges(
            "quorate_start_time_seconds",
            "When the node was opened.",
            metrics.opened_at.into_iter().flat_map(|at| single(unix_seconds(at))),
        )?;
        to.gauges(
            "quorate_recovered_from_crash",
            "Whether the previous run ended without closing the log.",
            single(u64::from(metrics.recovered_from_crash)),
        )?;
        to.counters(
            "quorate_damage_found",
            "Corrupt files that the node has found.",
            single(metrics.damage.found),
        )?;
        to.counters(
            "quorate_scrubs",
            "Completed reads of all files.",
            single(metrics.damage.scrubs),
        )?;
        to.gauges(
            "process_resident_memory_bytes",
            "The resident memory of the process.",
            if_known(resident_bytes()),
        )
    }

    fn groups(&self, to: &mut Writer<'_>) -> fmt::Result {
        let groups = &self.observed.status.groups;
        let roles = groups.iter().map(|it| ([of_group(it), label("role", it.role)].concat(), 1));
        to.gauges("quorate_group_role", "The role of the node in the group.", roles)?;
        to.gauges(
            "quorate_group_is_leader",
            "Whether the node leads the group.",
            self.statuses(|group| u64::from(group.role == Role::Leader)),
        )?;
        to.gauges(
            "quorate_group_has_leader",
            "Whether the node knows a leader or proposer.",
            self.statuses(|group| u64::from(group.leader.is_some())),
        )?;
        to.gauges(
            "quorate_group_faulted",
            "Whether a fault has stopped the group on this node.",
            self.measured(|group| u64::from(group.is_faulted)),
        )?;
        to.counters(
            "quorate_group_leader_changes",
            "New leaders or proposers that the node has learned of.",
            self.measured(|group| group.leader_changes),
        )?;
        to.gauges(
            "quorate_group_term",
            "The term with raft, the height with quorum.",
            self.statuses(|group| group.term),
        )?;
        to.gauges(
            "quorate_group_voters",
            "The number of voting members.",
            self.statuses(|group| group.members.len() as u64),
        )?;
        to.gauges(
            "quorate_group_protocol_version",
            "The protocol version that the members have agreed on.",
            self.statuses(|group| group.protocol.map_or(0, u64::from)),
        )?;
        to.gauges(
            "quorate_group_applied_index",
            "The last applied batch.",
            self.statuses(|group| group.applied),
        )?;
        to.gauges(
            "quorate_group_checkpoint_index",
            "The last batch in the newest checkpoint.",
            self.statuses(|group| group.checkpoint),
        )?;
        to.gauges(
            "quorate_group_apply_lag_batches",
            "Batches that are decided but not yet applied.",
            self.statuses(apply_lag),
        )?;
        let lags = groups.iter().flat_map(|group| {
            group.peers.iter().filter_map(move |peer| {
                Some((
                    [of_group(group), label("peer", peer.node)].concat(),
                    self.observed.peer_lag(peer)?,
                ))
            })
        });
        to.gauges("quorate_group_peer_lag_batches", "Batches that a peer has not stored.", lags)
    }

    /// Writes the metrics of the load: applied and rejected writes, pending work, and open
    /// sessions.
    ///
    /// A frame is one write, and a batch is one log entry. A round is one pass of the node's event
    /// loop. `measured` and `statuses` give one series for each group, from its metrics or its
    /// status; `single` gives one series for the whole node.
    fn traffic(&self, to: &mut Writer<'_>) -> fmt::Result {
        let metrics = &self.observed.metrics;
        to.counters(
            "quorate_group_batches",
            "Applied batches with frames.",
            self.measured(|group| group.batches),
        )?;
        to.counters(
            "quorate_group_frames",
            "The frames in applied batches.",
            self.measured(|group| group.frames),
        )?;
        to.counters(
            "quorate_group_batch_bytes",
            "The size of applied batches.",
            self.measured(|group| group.bytes),
        )?;
        to.counters(
            "quorate_group_rejected_frames",
            "Frames that were decided as rejected.",
            self.statuses(|group| group.rejected),
        )?;
        to.counters(
            "quorate_group_proposal_timeouts",
            "Proposals on this node whose outcome stayed unknown.",
            self.statuses(|group| group.timeouts),
        )?;
        to.counters(
            "quorate_proposals_failed",
            "Proposals on this node that ended with an error.",
            single(metrics.proposals_failed),
        )?;
        to.gauges(
            "quorate_inbox_commands",
            "Requests and messages that wait for the next round.",
            single(metrics.inbox_commands),
        )?;
        to.gauges(
            "quorate_group_pending_frames",
            "Frames that await a decision.",
            self.statuses(|group| group.in_flight),
        )?;
        to.gauges(
            "quorate_group_pending_bytes",
            "The size of the frames of this node's callers that await a decision.",
            self.measured(|group| group.pending_bytes),
        )?;
        to.gauges(
            "quorate_group_unapplied_batches",
            "Decided batches that the state machine has not applied yet.",
            self.measured(|group| group.unapplied_batches),
        )?;
        to.gauges(
            "quorate_group_pending_reads",
            "Reads that await their barrier.",
            self.measured(|group| group.pending_reads),
        )?;
        to.gauges(
            "quorate_group_kept_bytes",
            "The size of the frames that `Stateless` keeps until they are released.",
            self.measured(|group| group.kept_bytes),
        )?;
        to.gauges("quorate_group_sessions", "Live sessions.", self.statuses(|it| it.sessions))?;
        to.gauges(
            "quorate_group_subscriptions",
            "Open subscriptions.",
            self.measured(|group| group.subscriptions),
        )
    }

    fn latencies(&self, to: &mut Writer<'_>) -> fmt::Result {
        let metrics = &self.observed.metrics;
        to.histograms(
            "quorate_proposal_duration_seconds",
            "The time from a proposal to its answer, once per batch.",
            single(&metrics.proposals),
        )?;
        let stages = [
            ("inbox", &metrics.stages.inbox),
            ("batch", &metrics.stages.batch),
            ("commit", &metrics.stages.commit),
            ("forward", &metrics.stages.forward),
            ("apply", &metrics.stages.apply),
        ];
        to.histograms(
            "quorate_stage_duration_seconds",
            "The time that batches spend in a stage.",
            stages.map(|(stage, histogram)| (label("stage", stage), histogram)),
        )?;
        to.histograms(
            "quorate_read_duration_seconds",
            "The time that read barriers take.",
            single(&metrics.reads),
        )
    }

    fn storage(&self, to: &mut Writer<'_>) -> fmt::Result {
        let Observation { status, metrics, state_limits, namespaces, .. } = &self.observed;
        to.histograms(
            "quorate_log_flush_duration_seconds",
            "The time to write and flush a block of the log.",
            single(&metrics.log_flushes),
        )?;
        to.counters(
            "quorate_log_written_bytes",
            "The size of the records that were flushed to the log.",
            single(metrics.log_written_bytes),
        )?;
        to.gauges("quorate_log_bytes", "The size of the log.", single(metrics.log_bytes))?;
        to.gauges(
            "quorate_disk_free_bytes",
            "The free space on the disk of the data directory.",
            if_known(metrics.disk_free_bytes),
        )?;
        let space = metrics.space;
        to.gauges(
            "quorate_checkpoint_bytes",
            "The space that the checkpoint files take.",
            single(space.checkpoint_bytes),
        )?;
        to.gauges(
            "quorate_disk_reserved_bytes",
            "The free space that the node keeps for its next checkpoints.",
            single(space.reserved_bytes),
        )?;
        to.gauges(
            "quorate_disk_missing_bytes",
            "How much more disk space the node needs before it takes ordinary writes.",
            single(space.missing_bytes),
        )?;
        let holders = [
            ("next_checkpoint", LogHolder::NextCheckpoint),
            ("damaged_checkpoint", LogHolder::DamagedCheckpoint),
            ("retention", LogHolder::Retention),
            ("backup", LogHolder::Backup),
            ("peer", LogHolder::Peer),
        ];
        to.gauges(
            "quorate_log_short_of_space",
            "Whether the disk lacked free space for this holder's log in the last ten minutes.",
            holders
                .map(|(name, it)| (label("holder", name), u64::from(space.log_holder == Some(it)))),
        )?;
        to.gauges(
            "quorate_disk_full",
            "Whether the node refuses proposals because its disk is full.",
            single(u64::from(status.health == Health::StorageFull)),
        )?;
        to.histograms(
            "quorate_checkpoint_duration_seconds",
            "The time to store a checkpoint.",
            single(&metrics.checkpoints),
        )?;
        let snapshots = [
            ("sent", metrics.snapshots_sent),
            ("failed", metrics.snapshots_failed),
            ("installed", metrics.snapshots_installed),
        ];
        to.counters(
            "quorate_snapshots",
            "Snapshots that were sent, failed to arrive, or were installed.",
            snapshots.map(|(outcome, count)| (label("outcome", outcome), count)),
        )?;
        to.gauges(
            "quorate_group_state_bytes",
            "The bytes charged for the namespaces of the group.",
            state_limits.iter().map(|it| (label("group", it.group), it.bytes)),
        )?;
        to.gauges(
            "quorate_group_state_limit_bytes",
            "The state size at which the group refuses to grow.",
            // The encoder refuses integers beyond the range of `i64`.
            state_limits.iter().map(|it| (label("group", it.group), it.bytes_max as f64)),
        )?;
        to.gauges("quorate_namespaces", "The number of namespaces.", if_known(*namespaces))
    }

    fn cold(&self, to: &mut Writer<'_>) -> fmt::Result {
        let cold = &self.observed.cold;
        to.gauges(
            "quorate_cold_namespaces",
            "The number of namespaces that rest on disk.",
            single(cold.namespaces),
        )?;
        to.gauges(
            "quorate_cold_file_bytes",
            "The size of the scratch file for cold namespaces.",
            single(cold.file_bytes),
        )?;
        to.counters("quorate_cold_loads", "Reads of a namespace from disk.", single(cold.loads))?;
        to.counters(
            "quorate_cold_failed_writes",
            "Attempts to move a namespace to disk that failed.",
            single(cold.failed_writes),
        )
    }

    fn backups(&self, to: &mut Writer<'_>) -> fmt::Result {
        let backups = self.observed.metrics.backups;
        to.gauges(
            "quorate_backup_interval_seconds",
            "The configured time between two backups.",
            if_known(backups.map(|it| it.interval.as_secs_f64())),
        )?;
        to.gauges(
            "quorate_backup_newest_time_seconds",
            "The time of the newest backup at the location; 0 if none is known.",
            if_known(backups.map(|it| unix_seconds(it.newest.unwrap_or(UNIX_EPOCH)))),
        )?;
        to.gauges(
            "quorate_backup_newest_bytes",
            "The size of the newest backup at the location.",
            if_known(backups.map(|it| it.newest_bytes)),
        )?;
        to.gauges(
            "quorate_backup_duration_seconds",
            "How long the last backup of this node took.",
            if_known(backups.map(|it| it.duration.as_secs_f64())),
        )?;
        to.counters(
            "quorate_backup_written_bytes",
            "Bytes that the backups of this node have written.",
            if_known(backups.map(|it| it.written_bytes)),
        )?;
        to.counters(
            "quorate_backup_failures",
            "Scheduled backups and prunes of this node that failed.",
            if_known(backups.map(|it| it.failures)),
        )
    }

    fn network(&self, to: &mut Writer<'_>) -> fmt::Result {
        let observed = &self.observed;
        let network = observed.network.as_ref();
        let links = || network.into_iter().flat_map(|network| &network.peers);
        let liveness = || {
            observed.peers().map(|peer| {
                (
                    label("peer", peer),
                    observed.metrics.peers.get(&peer).copied().unwrap_or_default(),
                )
            })
        };
        to.gauges(
            "quorate_peer_up",
            "Whether the heartbeats of a member arrive.",
            liveness().map(|(labels, peer)| (labels, u64::from(peer.is_alive))),
        )?;
        to.counters(
            "quorate_peer_outages",
            "How often a member has gone silent.",
            liveness().map(|(labels, peer)| (labels, peer.outages)),
        )?;
        to.counters(
            "quorate_peer_hints",
            "How often the process of a member has seemed to end.",
            liveness().map(|(labels, peer)| (labels, peer.hints)),
        )?;
        to.gauges(
            "quorate_peer_connected",
            "Whether a connection to the peer is established.",
            links().map(|it| (label("peer", it.node), u64::from(it.state == PeerState::Connected))),
        )?;
        to.gauges(
            "quorate_peer_round_trip_seconds",
            "The estimated round-trip time to a connected peer.",
            links().filter_map(|it| Some((label("peer", it.node), it.round_trip?.as_secs_f64()))),
        )?;
        to.counters(
            "quorate_peer_sent_messages",
            "Messages that were written to a connection.",
            links().map(|it| (label("peer", it.node), it.sent)),
        )?;
        to.counters(
            "quorate_peer_lost_messages",
            "Queued messages that were discarded with a connection.",
            links().map(|it| (label("peer", it.node), it.lost)),
        )?;
        to.gauges(
            "quorate_snapshot_transfers",
            "Snapshots that are being sent or received.",
            if_known(network.map(|network| network.transfers.len())),
        )?;
        to.gauges(
            "quorate_client_connections",
            "Clients that are connected over QUIC or TCP.",
            if_known(network.map(|network| network.clients.len())),
        )?;
        to.counters(
            "quorate_refused_connections",
            "Connections of nodes and clients that were refused.",
            if_known(network.map(|network| network.refused)),
        )?;
        let expiries = network.into_iter().flat_map(|network| {
            [("node", network.expiry.certificate), ("authority", network.expiry.authority)]
        });
        to.gauges(
            "quorate_certificate_expiry_time_seconds",
            "When a TLS certificate expires.",
            expiries
                .chain(self.observed.metrics.port_certificates.clone())
                .map(|(owner, at)| (label("certificate", owner), unix_seconds(at))),
        )
    }

    /// Returns a series for each group, from its status.
    fn statuses(&self, value: fn(&GroupStatus) -> u64) -> impl Iterator<Item = (Labels, u64)> {
        self.observed.status.groups.iter().map(move |group| (of_group(group), value(group)))
    }

    /// Returns a series for each group, from its measurements.
    fn measured(&self, value: fn(&GroupMetrics) -> u64) -> impl Iterator<Item = (Labels, u64)> {
        let Observation { status, metrics, .. } = &self.observed;
        status.groups.iter().map(of_group).zip(metrics.groups.iter().map(value))
    }
}

fn of_group(group: &GroupStatus) -> Labels {
    label("group", group.group)
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Returns the resident memory of this process. Only Linux reports it this way.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(size.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10)
}
