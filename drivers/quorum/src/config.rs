//! Configuration of the quorum driver.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Configuration of the quorum driver: the `[driver.quorum]` section.
///
/// Timeouts should be the same on all nodes. The validators, the signature scheme and the proposer
/// rotation are set in the genesis, which must be the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct QuorumConfig {
    /// The genesis of the cluster, the same file on all nodes.
    pub genesis_file: PathBuf,
    /// This node's signing key. The file must not be readable by other users.
    pub key_file: PathBuf,
    /// The key that this node signs with once its key rotation takes effect.
    ///
    /// `quorate validator new-key` creates the file. The node reads it at startup, if it exists.
    pub next_key_file: PathBuf,
    /// How long validators wait for a proposal before they vote nil. From 1 ms to `timeout_max`.
    ///
    /// It should cover sending a small batch, writing it and validating it. When a proposer falls
    /// silent, nothing is decided for this long.
    #[serde(with = "humantime_serde")]
    pub propose_timeout: Duration,
    /// How long to wait for more prevotes after a quorum has prevoted without agreeing. From 1 ms
    /// to `timeout_max`.
    #[serde(with = "humantime_serde")]
    pub prevote_timeout: Duration,
    /// Like `prevote_timeout`, for precommits.
    #[serde(with = "humantime_serde")]
    pub precommit_timeout: Duration,
    /// How much the three timeouts grow per round, so that rounds become long enough for a slow
    /// network.
    #[serde(with = "humantime_serde")]
    pub timeout_delta: Duration,
    /// No timeout is longer than this, and neither is the wait for a large batch.
    #[serde(with = "humantime_serde")]
    pub timeout_max: Duration,
    /// The pause before votes are sent again while nothing is decided. Each further round adds
    /// three times `timeout_delta`. From 1 ms to `timeout_max`.
    #[serde(with = "humantime_serde")]
    pub rebroadcast_interval: Duration,
}

impl Default for QuorumConfig {
    fn default() -> Self {
        Self {
            genesis_file: PathBuf::from("genesis.toml"),
            key_file: PathBuf::from("validator.key"),
            next_key_file: PathBuf::from("next.key"),
            propose_timeout: Duration::from_millis(150),
            prevote_timeout: Duration::from_millis(50),
            precommit_timeout: Duration::from_millis(50),
            timeout_delta: Duration::from_millis(50),
            timeout_max: Duration::from_secs(10),
            rebroadcast_interval: Duration::from_millis(200),
        }
    }
}

/// Validated timeouts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) propose: Duration,
    pub(crate) prevote: Duration,
    pub(crate) precommit: Duration,
    pub(crate) longer: Duration,
    pub(crate) longest: Duration,
    pub(crate) rebroadcast: Duration,
}

/// A setting that is out of range.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("timeout_max = {0:?} is more than a minute")]
    TimeoutMax(Duration),
    /// The timeout setting `name` is out of range. `longest` is the value of `timeout_max`.
    #[error("{name} = {value:?} is not between {shortest:?} and timeout_max = {longest:?}")]
    Timeout { name: &'static str, value: Duration, shortest: Duration, longest: Duration },
}

impl QuorumConfig {
    /// Validates the configuration and returns its timeouts.
    pub(crate) fn check(&self) -> Result<Timing, ConfigError> {
        let (shortest, longest) = (Duration::from_millis(1), self.timeout_max);
        if longest > Duration::from_secs(60) {
            return Err(ConfigError::TimeoutMax(longest));
        }
        for (name, value) in [
            ("propose_timeout", self.propose_timeout),
            ("prevote_timeout", self.prevote_timeout),
            ("precommit_timeout", self.precommit_timeout),
            ("timeout_delta", self.timeout_delta),
            ("rebroadcast_interval", self.rebroadcast_interval),
        ] {
            if !(shortest..=longest).contains(&value) {
                return Err(ConfigError::Timeout { name, value, shortest, longest });
            }
        }
        Ok(Timing {
            propose: self.propose_timeout,
            prevote: self.prevote_timeout,
            precommit: self.precommit_timeout,
            longer: self.timeout_delta,
            longest,
            rebroadcast: self.rebroadcast_interval,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_timeouts_are_rejected() {
        let default = QuorumConfig::default();
        assert!(default.check().is_ok());
        let wrong = [
            QuorumConfig { propose_timeout: Duration::ZERO, ..default.clone() },
            QuorumConfig { prevote_timeout: Duration::from_secs(11), ..default.clone() },
            QuorumConfig { timeout_max: Duration::from_secs(61), ..default },
        ];
        for config in wrong {
            assert!(config.check().is_err(), "{config:?}");
        }
    }
}
