//! Configuration of the Raft driver.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::timing::Timing;

/// Upper bound of [`RaftConfig::append_bytes_max`], so that an append fits in a transport message.
const APPEND_BYTES_MAX: usize = 1 << 20;

/// Settings of the Raft driver: `[driver.raft]`. All nodes should use the same values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RaftConfig {
    /// How long a follower waits for the leader before it starts an election, from 20 ms to 60 s.
    ///
    /// The actual wait is random, between 1 and 1.5 times this value. If the disk, the network or
    /// the scheduler pauses for longer than this, the leader changes needlessly.
    ///
    /// If the value is one second or less, followers can also act sooner: they replace a leader
    /// after 400 ms of silence, provided that its messages have been arriving on time.
    #[serde(with = "humantime_serde")]
    pub election_timeout: Duration,
    /// How often an idle leader sends heartbeats; at most a third of the election timeout.
    ///
    /// A shorter interval detects lost messages sooner. Each heartbeat costs one message per
    /// follower.
    #[serde(with = "humantime_serde")]
    pub heartbeat_interval: Duration,
    /// Maximum number of uncommitted batches at the leader, from 1 to 64.
    ///
    /// The leader uses more than one only if many frames are waiting, or if a commit takes longer
    /// than 2 ms. Higher values hide network latency.
    pub batches_in_flight: u32,
    /// Maximum bytes of entries in flight to one follower; at least 1 MiB.
    ///
    /// Set it to the bandwidth-delay product to saturate the link. It also bounds the memory that a
    /// slow follower costs.
    pub inflight_bytes: usize,
    /// Maximum bytes of entries in one append, from 1 KiB to 1 MiB. A larger entry is sent alone.
    ///
    /// Smaller appends let a follower on a slow link acknowledge sooner.
    pub append_bytes_max: usize,
    /// Maximum bytes of entries that a group caches for lagging followers.
    ///
    /// Unapplied entries always stay in memory. Older entries are read from the log. A group
    /// caches an eighth of this while no follower lags, and nothing while it sleeps.
    pub cache_bytes: usize,
    /// Bytes of log retained below a checkpoint, so that lagging followers need no snapshot.
    pub catch_up_bytes: u64,
    /// Like `catch_up_bytes`, but applies while a follower receives a snapshot, installs it and
    /// catches up. It must cover the writes of that period, or the follower needs another snapshot.
    pub snapshot_catch_up_bytes: u64,
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_secs(1),
            heartbeat_interval: Duration::from_millis(200),
            batches_in_flight: 4,
            inflight_bytes: 16 << 20,
            append_bytes_max: APPEND_BYTES_MAX,
            cache_bytes: 8 << 20,
            catch_up_bytes: 16 << 20,
            snapshot_catch_up_bytes: 1 << 30,
        }
    }
}

/// A setting that is out of range.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("election_timeout = {value:?} is not between {shortest:?} and {longest:?}")]
    ElectionTimeout { value: Duration, shortest: Duration, longest: Duration },
    #[error(
        "heartbeat_interval = {value:?} is not between 1 ms and a third of election_timeout = \
         {election_timeout:?}"
    )]
    HeartbeatInterval { value: Duration, election_timeout: Duration },
    #[error("batches_in_flight = {0} is not between 1 and 64")]
    BatchesInFlight(u32),
    #[error("inflight_bytes = {value} is less than append_bytes_max = {append_bytes_max}")]
    InflightBytes { value: usize, append_bytes_max: usize },
    #[error("append_bytes_max = {0} is not between 1024 and {APPEND_BYTES_MAX}")]
    AppendBytesMax(usize),
}

impl RaftConfig {
    /// Validates the settings, and returns the timeouts in ticks of Raft's logical clock.
    pub(crate) fn check(&self) -> Result<Timing, ConfigError> {
        let Self { election_timeout, heartbeat_interval, .. } = *self;
        let (shortest, longest) = (Duration::from_millis(20), Duration::from_secs(60));
        if !(shortest..=longest).contains(&election_timeout) {
            return Err(ConfigError::ElectionTimeout {
                value: election_timeout,
                shortest,
                longest,
            });
        }
        if heartbeat_interval.is_zero() || heartbeat_interval > election_timeout / 3 {
            return Err(ConfigError::HeartbeatInterval {
                value: heartbeat_interval,
                election_timeout,
            });
        }
        if !(1..=64).contains(&self.batches_in_flight) {
            return Err(ConfigError::BatchesInFlight(self.batches_in_flight));
        }
        if self.inflight_bytes < self.append_bytes_max {
            return Err(ConfigError::InflightBytes {
                value: self.inflight_bytes,
                append_bytes_max: self.append_bytes_max,
            });
        }
        if !(1 << 10..=APPEND_BYTES_MAX).contains(&self.append_bytes_max) {
            return Err(ConfigError::AppendBytesMax(self.append_bytes_max));
        }
        Ok(Timing::new(election_timeout, heartbeat_interval))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_rejected() {
        let default = RaftConfig::default();
        assert!(default.check().is_ok());
        let wrong = [
            RaftConfig { election_timeout: Duration::from_millis(1), ..default.clone() },
            RaftConfig { heartbeat_interval: Duration::from_secs(1), ..default.clone() },
            RaftConfig { heartbeat_interval: Duration::ZERO, ..default.clone() },
            RaftConfig { batches_in_flight: 0, ..default.clone() },
            RaftConfig { append_bytes_max: 0, ..default.clone() },
            RaftConfig { append_bytes_max: APPEND_BYTES_MAX + 1, ..default.clone() },
            RaftConfig { inflight_bytes: 1, ..default },
        ];
        for config in wrong {
            assert!(config.check().is_err(), "{config:?}");
        }
    }
}
