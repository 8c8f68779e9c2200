//! The arguments of `quorate backup`, `restore` and `recover`.

use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use quorate::NodeId;
use quorate_backup::BackupId;

use crate::stored_data::jump::JumpArgs;
use crate::stored_data::new_directory;

pub(crate) const BACKUP_HELP: &str = "\
Examples:
  quorate backup /backup/shop --connect client.toml     a running cluster
  quorate backup s3://bucket/shop --data-dir data       a single node that is stopped
  quorate backup list /backup/shop

This process writes the backup. For S3, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and \
AWS_REGION or AWS_ENDPOINT_URL.";

pub(crate) const RESTORE_HELP: &str = "\
Examples:
  quorate restore /backup/shop --data-dir restored
  quorate restore s3://bucket/shop --data-dir restored --driver raft --at 2027-03-01T14:30:00Z

The directory must have no data. It becomes the only node of a new cluster, which `quorate \
init-cluster --from` grows. Writes after the backup are lost. A new timeline begins: revisions \
and fencing tokens jump, and further backups need a new location.";

pub(crate) const RECOVER_HELP: &str = "\
Examples:
  quorate recover --accept-other-outcomes g0/7/5be1a3c0      a single node, after a code change
  quorate recover --config n1/node.toml --survivor n1 --accept-data-loss

Name a survivor only if most disks are lost for good. Stop all nodes, and choose the one \
that has applied most. The command first copies the data directory, as `driver switch` does. A \
new timeline begins: revisions and fencing tokens jump, and further backups need a new location.";

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    pub(crate) command: Option<BackupCommand>,
    /// A directory, or s3://BUCKET/PREFIX
    #[arg(required = true)]
    pub(crate) url: Option<String>,
    /// Also rewrite the chunks that earlier backups have stored, which repairs corrupt chunks
    #[arg(long)]
    pub(crate) full: bool,
    /// With --connect: take the node's state as it is, without a quorum; it may lack recent writes
    #[arg(long)]
    pub(crate) local: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// List the complete backups, oldest first
    List {
        /// A directory, or s3://BUCKET/PREFIX
        url: String,
    },
    /// Read a backup, and check all its checksums
    Verify {
        /// A directory, or s3://BUCKET/PREFIX
        url: String,
        /// The backup [default: the newest]
        #[arg(long)]
        id: Option<BackupId>,
    },
    /// Remove old backups, and the chunks that no backup needs
    Prune {
        /// A directory, or s3://BUCKET/PREFIX
        url: String,
        /// Keep this many of the newest backups
        #[arg(long, value_name = "N")]
        keep: NonZeroU32,
        /// Also keep the backups that are younger than this, as in 7d
        #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
        keep_for: Option<Duration>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A directory, or s3://BUCKET/PREFIX
    pub(crate) url: String,
    /// The backup [default: the newest]
    #[arg(long)]
    pub(crate) id: Option<BackupId>,
    /// Restore the state at this time in UTC, which must be between two backups
    #[arg(long, value_name = "TIME", conflicts_with = "id", value_parser = parse_moment)]
    pub(crate) at: Option<SystemTime>,
    /// Keep the cluster id of the backup, and so its certificates; all old nodes must be gone
    #[arg(long)]
    pub(crate) keep_identity: bool,
    /// Keep the keys in this file revoked from the first start; pass the cluster's revoked.txt
    #[arg(long, value_name = "FILE", requires = "keep_identity")]
    pub(crate) revoked: Option<PathBuf>,
    /// Continue even if this build replays stored commands with different outcomes
    ///
    /// Pass the ID from the error message.
    #[arg(long, value_name = "ID")]
    pub(crate) accept_other_outcomes: Option<String>,
    #[command(flatten)]
    pub(crate) jump: JumpArgs,
}

/// A time argument is not an RFC 3339 timestamp in UTC.
#[derive(Debug, thiserror::Error)]
#[error("expected UTC, as in 2027-03-01T14:30:00Z")]
struct NotUtc;

/// Parses an RFC 3339 timestamp. Requires the `Z`, so that no local time is mistaken for UTC.
fn parse_moment(text: &str) -> Result<SystemTime, NotUtc> {
    humantime::parse_rfc3339(text).map_err(|_| NotUtc)
}

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// The node that continues alone; the data directory must belong to it
    #[arg(long, value_name = "NODE", required_unless_present = "accept_other_outcomes")]
    pub(crate) survivor: Option<NodeId>,
    /// Confirm the recovery; without this, the command only explains its consequences
    #[arg(long, requires = "survivor")]
    pub(crate) accept_data_loss: bool,
    /// New or empty directory for the copy of the data [default: the data directory's path with
    /// .before-switch-1 appended]
    #[arg(long, value_name = "DIR", value_parser = new_directory::parser())]
    pub(crate) backup: Option<PathBuf>,
    /// Continue even if this build replays stored commands with different outcomes
    ///
    /// Pass the ID from the error message.
    #[arg(long, value_name = "ID")]
    pub(crate) accept_other_outcomes: Option<String>,
    #[command(flatten)]
    pub(crate) jump: JumpArgs,
}
