//! Translates the common settings for the host.
//!
//! The *host* is the runtime that all drivers share: the event loop, the log, checkpoints and
//! snapshots. It runs one or more consensus *groups*.

use quorate_host::{CheckpointPolicy, HostConfig, LogConfig, ProtocolVersion, Retain};

use crate::config::CheckpointConfig;
use crate::{Config, Origin};

/// Limits the checkpoints that a node's timers trigger per `checkpoint.interval`, over all groups.
const GROUPS_PER_INTERVAL: u32 = 128;

/// The state that timed checkpoints may rewrite however little has changed: in all groups together,
/// and at least in each.
const SMALL_STATE_BYTES: u64 = 1 << 20;
const SMALL_GROUP_BYTES: u64 = 32 << 10;

/// Builds the host's settings from `config`, and divides node-wide budgets among the groups.
pub(crate) fn host_config(config: &Config) -> HostConfig {
    let Config { node, shard, limits, checkpoint, snapshot, log, retain, .. } = config;
    let groups = shard.groups.saturating_add(shard.added_groups).max(1);
    let mut host = HostConfig::default();
    host.cluster = node.cluster_id();
    host.groups = shard.groups;
    host.added_groups = shard.added_groups;
    host.leaders_together = shard.leaders_together;
    host.forward = node.forward;
    // Opening a node refuses an unknown version before it gets here. Offline commands may not, so
    // fall back to the oldest version, which cannot upgrade the data by mistake.
    host.protocol_max =
        ProtocolVersion::from_number(node.protocol_max).unwrap_or(ProtocolVersion::OLDEST_PROPOSED);
    host.create_if_missing = node.create_if_missing;
    host.consent.clone_from(&node.consent);
    host.scrub_interval = node.scrub_interval;
    host.inline_rounds = node.inline_rounds;
    host.requests_max = count(limits.requests_max);
    host.frames_in_flight_max = count(limits.frames_in_flight_max);
    host.bytes_in_flight_max = count(limits.bytes_in_flight_max);
    host.reads_max = count(limits.reads_in_flight_max);
    host.subscriptions_max = count(limits.subscriptions_max);
    host.log_time_drift_max = limits.log_time_drift_max;
    host.checkpoint = CheckpointPolicy {
        log_bytes: checkpoint.log_bytes,
        // Stretch the interval if there are many groups, to bound the node's checkpoint rate.
        interval: checkpoint.interval.saturating_mul(groups.div_ceil(GROUPS_PER_INTERVAL)),
        ..CheckpointPolicy::default()
    };
    host.checkpoint_log_bytes_max = checkpoint.effective_log_bytes_max();
    // A group with a larger state skips timed checkpoints until it has about as much new log.
    host.checkpoint_deferred_above = defers_checkpoints(config)
        .then(|| SMALL_GROUP_BYTES.max(SMALL_STATE_BYTES / u64::from(groups)));
    // A rate of 0 means no limit.
    host.snapshots.bytes_per_second = Some(snapshot.bytes_per_second).filter(|bytes| *bytes > 0);
    host.snapshots.sends_max = count(snapshot.sends_max);
    host.snapshots.bytes_max = snapshot.bytes_max;
    // Each group retains `retain.bytes` of log, but at most its equal share of the node's total.
    let share = retain.total_bytes.max(retain.bytes) / u64::from(groups);
    host.retain = Retain { bytes: retain.bytes.min(share), age: retain.age };
    host.trim_on_low_space = retain.trim_on_low_space;
    host.log = log_config(log);
    #[cfg(feature = "quic")]
    {
        host.founder = crate::network::founder(config);
    }
    host
}

/// An operator who sets the interval wants it, and a namespace cools only after a checkpoint.
fn defers_checkpoints(config: &Config) -> bool {
    config.checkpoint.interval == CheckpointConfig::default().interval
        && matches!(config.origin("checkpoint.interval"), Origin::Default)
        && !config.cold.enabled
}

fn log_config(log: &crate::config::LogConfig) -> LogConfig {
    let mut config = LogConfig::default();
    config.segment_bytes = log.segment_bytes;
    config.tail_cache_bytes = count(log.tail_cache_bytes);
    config.block_bytes_max = count(log.block_bytes_max.min(log.segment_bytes / 2));
    config.queue_bytes_max = config.queue_bytes_max.max(2 * config.block_bytes_max);
    config.spares = count(log.spares);
    config.pinned_bytes_max = log.pinned_bytes_max;
    config.stall_timeout = log.stall_timeout;
    config
}

/// Converts a limit to `usize`, saturating: a larger limit is unreachable on this machine.
fn count(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_groups_share_the_budgets_of_the_node() {
        let of_each = |groups| {
            let mut config = Config::default();
            config.shard.groups = groups;
            let host = host_config(&config);
            (host.retain.bytes >> 20, host.checkpoint.interval.as_secs())
        };
        assert_eq!([1, 64, 1024].map(of_each), [(64, 30), (64, 30), (4, 240)]);
    }

    #[test]
    fn configured_interval_is_never_deferred() {
        let deferred_above =
            |text| host_config(&Config::from_toml(text).unwrap()).checkpoint_deferred_above;
        let found = ["", "shard.groups = 4", "checkpoint.interval = '30s'"].map(deferred_above);
        assert_eq!(found, [Some(1 << 20), Some(256 << 10), None]);
    }

    #[test]
    fn changed_log_bytes_holds_for_every_state_unless_a_maximum_is_set() {
        let maximum = |log_bytes, log_bytes_max| {
            let mut config = Config::default();
            config.checkpoint.log_bytes = log_bytes;
            config.checkpoint.log_bytes_max = log_bytes_max;
            host_config(&config).checkpoint_log_bytes_max
        };
        let found = [maximum(64 << 20, 0), maximum(1 << 20, 0), maximum(1 << 20, 4 << 20)];
        assert_eq!(found, [512 << 20, 0, 4 << 20]);
    }
}
