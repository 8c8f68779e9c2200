//! The arguments of `lock`, `lease` and `elect`.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use quorate::ShardKey;

/// The examples and notes at the end of `quorate lock --help`.
pub(crate) const LOCK_HELP: &str = "\
Examples:
  quorate --connect client.toml lock run acme/jobs nightly -- ./report.sh
  token=$(quorate --connect client.toml lock acquire acme/jobs deploy --holder ci-7 --ttl 10m)
  quorate --connect client.toml lock release acme/jobs deploy --token $token

The command gets FENCING_TOKEN, a number that increases with each holder. A protected resource \
should refuse tokens below the highest that it has seen. If the lock is lost, for example because \
the cluster is unreachable, the command gets SIGTERM and then SIGKILL.

`lock run` exits with the code of the command, or with 124 if the lock was not acquired or was \
lost, 125 after another failure, and 126 or 127 if the command cannot start.";

pub(crate) const LEASE_HELP: &str = "\
Example:
  quorate --connect client.toml lease run acme/jobs -- ./deploy.sh

The command gets LEASE_ID. The locks that it acquires with `lock acquire --lease $LEASE_ID` need \
no renewals, and all end with the lease: when the command exits, or one TTL after a crash.";

pub(crate) const ELECT_HELP: &str = "\
Examples:
  quorate --connect client.toml elect acme/jobs scheduler --value 10.0.0.7:8080 -- ./scheduler
  quorate --connect client.toml elect acme/jobs scheduler --observe

The leader holds the lock of that name. Its command runs as under `lock run`, with FENCING_TOKEN.";

#[derive(Debug, Subcommand)]
pub(crate) enum LockCommand {
    /// Acquire a lock, run a command, and release the lock when the command exits
    Run(LockRunArgs),
    /// Acquire a lock that outlives this process, and print its token
    Acquire(LockAcquireArgs),
    /// Extend a lock
    Renew(LockRenewArgs),
    /// Release a lock; a holder that still runs learns of the loss
    Release(LockReleaseArgs),
    /// Print the held locks, or one lock with its waiters
    Show(LockShowArgs),
    /// Print how long locks were held and waited for, and how many expired
    Stats(Namespace),
}

#[derive(Debug, Args)]
pub(crate) struct Namespace {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
}

/// The arguments of every command that requests a lock.
#[derive(Debug, Args)]
pub(crate) struct ClaimArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// The name of the lock
    pub(crate) name: String,
    /// How long the lock outlives a holder that cannot be reached, as in 10s
    #[arg(long, default_value = "10s", value_parser = humantime::parse_duration)]
    pub(crate) ttl: Duration,
    /// The waiter with the highest priority gets the lock first
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub(crate) priority: i32,
    /// Holder name; resumes this holder's lock or queue position [default: a random name]
    ///
    /// Two running processes must never use the same name.
    #[arg(long, value_name = "NAME")]
    pub(crate) holder: Option<String>,
    /// The lock belongs to this lease, and lasts as long as it does
    #[arg(long, value_name = "ID", conflicts_with = "ttl")]
    pub(crate) lease: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct LockAcquireArgs {
    #[command(flatten)]
    pub(crate) claim: ClaimArgs,
    /// How long to wait for the lock, as in 5m
    #[arg(long, default_value = "60s", value_parser = humantime::parse_duration)]
    pub(crate) wait: Duration,
    /// Text that other clients see [default for `run`: process, host and command]
    #[arg(long, value_name = "TEXT")]
    pub(crate) metadata: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct LockRunArgs {
    #[command(flatten)]
    pub(crate) acquire: LockAcquireArgs,
    /// The command to run, with its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct LockRenewArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// The name of the lock
    pub(crate) name: String,
    /// The token of its holder
    #[arg(long, value_name = "N")]
    pub(crate) token: u64,
    /// The lock lasts at least this long from now
    #[arg(long, default_value = "10s", value_parser = humantime::parse_duration)]
    pub(crate) ttl: Duration,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("claim").required(true).args(["token", "holder"])))]
pub(crate) struct LockReleaseArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// The name of the lock
    pub(crate) name: String,
    /// The token of its holder, as `lock show` prints it
    #[arg(long, value_name = "N")]
    pub(crate) token: Option<u64>,
    /// The name of its holder, or of a waiter that is to leave the queue
    #[arg(long, value_name = "NAME")]
    pub(crate) holder: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct LockShowArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// Print this lock with its waiters; the exit code is 1 if it is free
    #[arg(conflicts_with = "FilterArgs")]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) filter: FilterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct FilterArgs {
    /// Only locks whose name starts with this prefix
    #[arg(long)]
    pub(crate) prefix: Option<String>,
    /// Only the locks of this holder
    #[arg(long, value_name = "NAME")]
    pub(crate) holder: Option<String>,
    /// Only the locks in this lease
    #[arg(long, value_name = "ID")]
    pub(crate) lease: Option<u64>,
    /// Only locks whose metadata contains this text
    #[arg(long, value_name = "TEXT")]
    pub(crate) metadata: Option<String>,
    /// Only locks with waiters
    #[arg(long)]
    pub(crate) contested: bool,
    /// Only locks that expire within this time, as in 30s
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub(crate) expires_before: Option<Duration>,
    /// Only locks that last longer than this time, as in 1h
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub(crate) expires_after: Option<Duration>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Keep a new lease alive while a command runs, and revoke it when the command exits
    Run(LeaseRunArgs),
    /// Create a lease, and print its id
    Grant(LeaseGrantArgs),
    /// Extend a lease and its locks by its TTL, once
    KeepAlive(LeaseId),
    /// End a lease, and release its locks
    Revoke(LeaseId),
    /// Print the leases that are alive
    Show(Namespace),
}

#[derive(Debug, Args)]
pub(crate) struct LeaseGrantArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// How long the lease lasts after each keep-alive, as in 10s
    #[arg(long, default_value = "10s", value_parser = humantime::parse_duration)]
    pub(crate) ttl: Duration,
    /// Text that other clients see [default for `run`: process, host and command]
    #[arg(long, value_name = "TEXT")]
    pub(crate) metadata: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct LeaseRunArgs {
    #[command(flatten)]
    pub(crate) grant: LeaseGrantArgs,
    /// The command to run, with its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct LeaseId {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = ShardKey::parse)]
    pub(crate) shard: ShardKey,
    /// The id of the lease
    pub(crate) id: u64,
}

#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    #[command(flatten)]
    pub(crate) claim: ClaimArgs,
    /// Text that observers see, such as an address [default: process, host and command]
    #[arg(long, value_name = "TEXT")]
    pub(crate) value: Option<String>,
    /// Do not campaign; print the leader now and after each change
    #[arg(long, conflicts_with_all = ["ttl", "priority", "holder", "lease", "value", "command"])]
    pub(crate) observe: bool,
    /// The command to run as the leader, with its arguments
    #[arg(last = true, required_unless_present = "observe", value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}
