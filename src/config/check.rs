//! The valid ranges of the settings.

use std::path::Path;

use quorate_driver_api::ProtocolVersion;
use quorate_replicator::limits::{FRAME_BYTES_MAX, GROUPS_MAX};
use quorate_replicator::support::new_path::{self, UnusualPath};

use super::{Config, ConfigError};

/// Minimum size of a log segment. The largest batch must fit in half a segment.
const SEGMENT_BYTES_MIN: u64 = 8 << 20;

/// Maximum size of a log segment.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// Minimum of `log.block_bytes_max`: one disk page.
const BLOCK_BYTES_MIN: u64 = 4096;

/// Minimum of `limits.bytes_in_flight_max`: the largest frame, with its names and signature.
const BYTES_IN_FLIGHT_MIN: u64 = FRAME_BYTES_MAX as u64 + (64 << 10);

impl Config {
    /// Checks the settings that all drivers and transports have in common.
    ///
    /// [`NodeBuilder::check`](crate::NodeBuilder::check) also checks their names and tables.
    ///
    /// # Errors
    ///
    /// Returns the first problem, with its location and the expected value.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.node.id == 0 {
            return Err(self.problem_with("node.id", "must be 1 or more"));
        }
        if !self.node.cluster.is_empty() && self.node.cluster_id().is_none() {
            return Err(self.problem_with("node.cluster", "must have 32 hexadecimal digits"));
        }
        if self.node.data_dir.as_os_str().is_empty() {
            return Err(self.problem_with("node.data_dir", "must name a directory"));
        }
        // The empty base stands for the working directory.
        self.check_data_dir(Path::new(""))?;
        let (oldest, newest) = (ProtocolVersion::OLDEST_PROPOSED, ProtocolVersion::NEWEST);
        if !(oldest.number()..=newest.number()).contains(&self.node.protocol_max) {
            let problem = format!(
                "must be at least {oldest} and at most {newest}; unset it on all nodes, after which \
                 a rollback below version {oldest} needs a copy of the data"
            );
            return Err(self.problem_with("node.protocol_max", problem));
        }
        if self.checkpoint.interval.is_zero() {
            return Err(self.problem_with("checkpoint.interval", "must be greater than zero"));
        }
        if self.cold.idle.is_zero() {
            return Err(self.problem_with("cold.idle", "must be greater than zero"));
        }
        let segment = self.log.segment_bytes;
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment)
            || !segment.is_multiple_of(512)
        {
            let problem = format!(
                "must be a multiple of 512 from {SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX}; the \
                 largest batch must fit in a segment"
            );
            return Err(self.problem_with("log.segment_bytes", problem));
        }
        if self.log.block_bytes_max < BLOCK_BYTES_MIN {
            let problem = format!("must be {BLOCK_BYTES_MIN} or more");
            return Err(self.problem_with("log.block_bytes_max", problem));
        }
        if self.log.stall_timeout.is_zero() {
            return Err(self.problem_with("log.stall_timeout", "must be greater than zero"));
        }
        if self.log.spares == 0 {
            return Err(self.problem_with("log.spares", "must be 1 or more"));
        }
        let limits = &self.limits;
        for (key, value, least) in [
            ("limits.frames_in_flight_max", limits.frames_in_flight_max, 1),
            ("limits.bytes_in_flight_max", limits.bytes_in_flight_max, BYTES_IN_FLIGHT_MIN),
            ("limits.reads_in_flight_max", limits.reads_in_flight_max, 1),
            ("limits.requests_max", limits.requests_max, 1),
        ] {
            if value < least {
                let problem = format!("must be {least} or more");
                return Err(self.problem_with(key, problem));
            }
        }
        if !(1..=GROUPS_MAX).contains(&self.shard.groups) {
            let problem = format!("must be from 1 to {GROUPS_MAX}");
            return Err(self.problem_with("shard.groups", problem));
        }
        let added_max = GROUPS_MAX - self.shard.groups;
        if self.shard.added_groups > added_max {
            let problem = format!("must be at most {added_max}, for {GROUPS_MAX} groups in all");
            return Err(self.problem_with("shard.added_groups", problem));
        }
        if self.shard.added_groups > 0 && self.driver.kind == "quorum" {
            let problem = "must be 0 with driver quorum, because a new group would trust the \
                           validators of the genesis again";
            return Err(self.problem_with("shard.added_groups", problem));
        }
        let founders = &self.node.founders;
        let mut sorted = founders.clone();
        sorted.sort_unstable();
        sorted.dedup();
        if sorted.len() != founders.len() || founders.contains(&0) {
            return Err(self.problem_with("node.founders", "must be distinct ids of 1 or more"));
        }
        self.check_operators()?;
        if self.cluster.has_secret() {
            self.check_secret()?;
        }
        // These sections check themselves, and return the invalid key with its problem.
        let problem = self.http.problem().or_else(|| self.backup.problem());
        let problem = problem.or_else(|| self.cluster.problem());
        let problem = problem.or_else(|| self.etcd.problem(&self.http));
        problem.map_or(Ok(()), |(key, problem)| Err(self.problem_with(key, problem)))
    }

    /// Refuses a `node.data_dir` that looks like a mistake, such as an unexpanded `~`. The path is
    /// accepted if the suspicious directory already exists, relative to `base`.
    pub(super) fn check_data_dir(&self, base: &Path) -> Result<(), ConfigError> {
        let path = &self.node.data_dir;
        let Err(unusual) = new_path::check(path) else { return Ok(()) };
        // If only the first component is suspicious, look for that one. Otherwise, the whole path.
        let first = path.iter().next().filter(|_| matches!(unusual, UnusualPath::Relative(_)));
        match base.join(first.map_or(&**path, Path::new)).exists() {
            true => Ok(()),
            false => Err(self.problem_with("node.data_dir", unusual.to_string())),
        }
    }

    fn check_operators(&self) -> Result<(), ConfigError> {
        let is_id = |id: &String| {
            id.len() == 64 && id.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
        };
        for (key, ids) in [
            ("node.operators", &self.node.operators),
            ("node.approved_revocations", &self.node.approved_revocations),
        ] {
            if !ids.iter().all(is_id) {
                let problem = "must list the ids of keys, as `quorate certs show` prints them";
                return Err(self.problem_with(key, problem));
            }
            if !ids.is_empty() && self.driver.kind == "raft" {
                let problem = "protects nothing under driver raft, whose members trust each other";
                return Err(self.problem_with(key, problem));
            }
        }
        Ok(())
    }

    fn check_secret(&self) -> Result<(), ConfigError> {
        let (key, problem) = if !cfg!(all(feature = "raft", feature = "quic")) {
            ("cluster.secret_file", "needs a program built with `--features raft,quic`")
        } else if self.driver.kind != "raft" {
            ("driver.kind", "must be raft with a cluster's secret; validators need approvals")
        } else if !["quic", "tcp"].contains(&self.transport.kind.as_str()) {
            ("transport.kind", "must be quic or tcp with a cluster's secret")
        } else {
            return Ok(());
        };
        Err(self.problem_with(key, problem))
    }
}
