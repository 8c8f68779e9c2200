//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use quorate::certificate::{Scheme, Tip};
use quorate::error::NameError;
use quorate::watch::{WatchCursor, WatchOptions};
use quorate::{Config, ConfigError, NodeId, Origin, ShardKey};

use crate::duration_error::DurationError;
use crate::events::arguments::EventsCommand;
use crate::exit::EXIT_HELP;
use crate::locks::lock_args::{
    ELECT_HELP, ElectArgs, LEASE_HELP, LOCK_HELP, LeaseCommand, LockCommand,
};
use crate::machine::Machine;
use crate::mistakes::arguments::{COMPARE_HELP, REPAIR_HELP, RepairArgs, SKIP_HELP, SkipArgs};
use crate::nodes::address::NodeAt;
use crate::operating::access::arguments::{ACCESS_HELP, AccessCommand};
use crate::operating::namespace_args::{NAMESPACE_HELP, NamespaceCommand};
use crate::operating::release_args::{RELEASE_HELP, ReleaseArgs};
use crate::running::etcd_args::{EtcdGatewayArgs, EtcdImportArgs};
use crate::running::serve_args::ServeArgs;
use crate::setup::arguments::{
    CertsCommand, InitClusterArgs, InitNodeArgs, InitValidatorArgs, InstallArgs,
};
use crate::stored_data::backup::arguments::{
    BACKUP_HELP, BackupArgs, RECOVER_HELP, RESTORE_HELP, RecoverArgs, RestoreArgs,
};
use crate::stored_data::new_directory;

/// Replicated key-value store, locks and events with pluggable consensus
#[derive(Debug, Parser)]
#[command(name = "quorate", version, after_help = EXIT_HELP, propagate_version = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Options of every command.
#[derive(Debug, Args)]
#[command(next_help_heading = "Options of every command")]
pub(crate) struct Global {
    /// Configuration file of the node; without one, the defaults apply
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Connect to a cluster instead of opening a local node
    ///
    /// Pass a client configuration file, or the HOST:PORT of any node together with --credential.
    #[arg(long, global = true, value_name = "FILE", env = "QUORATE_CONNECT")]
    pub(crate) connect: Option<PathBuf>,
    /// With --connect HOST:PORT: the client's directory or configuration file
    #[arg(long, global = true, value_name = "PATH", env = "QUORATE_CREDENTIAL")]
    pub(crate) credential: Option<PathBuf>,
    /// Data directory of the node [default: ./quorate-data] [env: QUORATE_NODE_DATA_DIR]
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Consensus driver [default: local] [env: QUORATE_DRIVER_KIND]
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) driver: Option<String>,
    /// disk: accepted writes are on stable storage; memory: a restart loses all data [default:
    /// disk] [env: QUORATE_NODE_DURABILITY]
    #[arg(long, global = true, value_name = "WORD")]
    pub(crate) durability: Option<String>,
    /// Refuse to start with a missing or empty data directory
    #[arg(long, global = true)]
    pub(crate) no_create: bool,
    /// How long to wait for the nodes, as in 90s or 5m. A change that times out may still be
    /// applied [default: 60s; status, member list: 2s; bench: 10s]
    #[arg(long, global = true, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub(crate) within: Option<Duration>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Text)]
    pub(crate) output: Output,
    /// Log more to standard error; twice for debug output. RUST_LOG overrides this
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,
    /// The state machine of a local node. The program sets it, not the command line.
    #[arg(skip)]
    pub(crate) machine: Machine,
}

impl Global {
    /// Merges the configuration file, the environment and the flags.
    pub(crate) fn config(&self) -> Result<Config, ConfigError> {
        self.config_with(Vec::new())
    }

    /// Like [`config`](Self::config), with the keys and values that further flags set.
    pub(crate) fn config_with(
        &self,
        flags: Vec<(&str, &str, String)>,
    ) -> Result<Config, ConfigError> {
        let mut builder = Config::builder();
        if let Some(file) = &self.config {
            builder = builder.file(file)?;
        }
        builder = builder.environment(std::env::vars_os())?;
        let flag = |flag: &str| Origin::Flag { flag: flag.into() };
        if let Some(directory) = &self.data_dir {
            let Some(directory) = directory.to_str() else {
                return Err(ConfigError::Setting {
                    origin: flag("--data-dir"),
                    key: "node.data_dir".into(),
                    value: directory.display().to_string(),
                    problem: "is not UTF-8".into(),
                });
            };
            builder = builder.set("node.data_dir", directory, flag("--data-dir"));
        }
        if let Some(driver) = &self.driver {
            builder = builder.set("driver.kind", driver, flag("--driver"));
        }
        if let Some(durability) = &self.durability {
            builder = builder.set("node.durability", durability, flag("--durability"));
        }
        if self.no_create {
            builder = builder.set("node.create_if_missing", "false", flag("--no-create"));
        }
        for (name, key, value) in flags {
            builder = builder.set(key, value, flag(name));
        }
        builder.build()
    }
}

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text.
    Text,
    /// One JSON document, or one for each line of a listing.
    Json,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Import NDJSON, a JSON array or CSV exactly once; an interrupted import resumes
    #[command(after_help = IMPORT_HELP)]
    Import(ImportArgs),
    /// Print all keys and values in the format that `import` reads
    Export(ExportArgs),
    /// Read and write single keys
    #[command(subcommand, after_help = KV_HELP)]
    Kv(KvCommand),
    /// Print the changes of keys as they happen, in order and without gaps
    #[command(after_help = WATCH_HELP)]
    Watch(WatchArgs),
    /// Compare, read and write several keys of a namespace atomically
    #[command(after_help = TXN_HELP)]
    Txn(TxnArgs),
    /// Append to event streams, read them, and follow their feed
    #[command(subcommand, after_help = EVENTS_HELP)]
    Events(EventsCommand),
    /// Run commands under cluster-wide locks
    #[command(subcommand, after_help = LOCK_HELP)]
    Lock(LockCommand),
    /// Manage leases: a lease keeps several locks alive, and releases them all when it ends
    #[command(subcommand, after_help = LEASE_HELP)]
    Lease(LeaseCommand),
    /// Run a command while this process is the elected leader, or observe the leader
    #[command(after_help = ELECT_HELP)]
    Elect(ElectArgs),
    /// Internal to `lock run`: end its command when standard input closes
    #[command(hide = true)]
    LockWatchdog(WatchdogArgs),
    /// Check or explain the configuration without starting a node
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Delete the frames that the Stateless state machine keeps for subscribers, up to a cursor
    #[command(after_help = RELEASE_HELP)]
    Release(ReleaseArgs),
    /// Check every stored record and checkpoint, without writing; stop the node first
    Verify,
    /// Replay a node's history with this build, and find the first frame whose outcome differs
    #[command(after_help = REHEARSE_HELP)]
    Rehearse(RehearseArgs),
    /// Back up a node to a directory or S3, while it serves; list, verify and prune backups
    #[command(after_help = BACKUP_HELP)]
    Backup(BackupArgs),
    /// Create the data directory of a new cluster from a backup
    #[command(after_help = RESTORE_HELP)]
    Restore(RestoreArgs),
    /// Continue from one stopped node after the loss of a quorum; this can lose accepted writes
    #[command(after_help = RECOVER_HELP)]
    Recover(RecoverArgs),
    /// Resume a halted group by skipping the command or deadline that panics
    #[command(after_help = SKIP_HELP)]
    Skip(SkipArgs),
    /// Replace a stopped node's diverged state with a snapshot from its peers
    #[command(after_help = REPAIR_HELP)]
    Repair(RepairArgs),
    /// Compare the replicated values or the database of all members
    #[command(after_help = COMPARE_HELP)]
    Compare,
    /// Verify the decisions of driver quorum with the validators' public keys; stop the node first
    #[command(after_help = AUDIT_HELP)]
    Audit(AuditArgs),
    /// Show or switch the driver of a data directory; stop the node first
    #[command(subcommand)]
    Driver(DriverCommand),
    /// Show the status of a node, or of every node in a cluster with --connect
    #[command(after_help = STATUS_HELP)]
    Status(StatusArgs),
    /// List or change the members of a running cluster
    #[command(after_help = MEMBER_HELP)]
    Member(MemberArgs),
    /// Grant and revoke rights, and set limits for principals and namespaces
    #[command(subcommand, after_help = ACCESS_HELP)]
    Access(AccessCommand),
    /// List namespaces with their groups, move them between groups, and remove empty ones
    #[command(subcommand, after_help = NAMESPACE_HELP)]
    Namespace(NamespaceCommand),
    /// List the replicated types of an application, and activate their versions
    #[command(subcommand)]
    Type(TypeCommand),
    /// Create keys and change files for the validators of driver quorum
    #[command(subcommand, after_help = VALIDATOR_HELP)]
    Validator(ValidatorCommand),
    /// Measure throughput and latency of a cluster or local node; writes to namespace quorate/bench
    Bench(BenchArgs),
    /// Run the configured node until SIGTERM or SIGINT; SIGHUP reloads its TLS certificates
    Serve(ServeArgs),
    /// Run a cluster on this machine for experiments; data and certificates stay in its directory
    #[command(after_help = DEV_HELP, args_conflicts_with_subcommands = true)]
    Dev(DevArgs),
    /// Serve the etcd API as a client of a cluster, with that client's rights and signing key
    EtcdGateway(EtcdGatewayArgs),
    /// Copy the keys of a running etcd into a namespace, with their revisions and leases
    EtcdImport(EtcdImportArgs),
    /// Create a new cluster: a directory with configuration and TLS certificate per node and client
    #[command(after_help = INIT_CLUSTER_HELP)]
    InitCluster(InitClusterArgs),
    /// Create the directory of a node that will join a cluster
    InitNode(InitNodeArgs),
    /// Show, renew or revoke TLS certificates
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Print the completion script for a shell
    #[command(after_help = COMPLETIONS_HELP)]
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Print a manual page, or write all of them to a directory
    #[command(after_help = MAN_HELP)]
    Man(ManArgs),
}

const STATUS_HELP: &str = "\
Without --connect, this command opens the node itself, which fails while another process uses the \
data directory.";

const AUDIT_HELP: &str = "\
Examples:
  quorate audit --config n1/node.toml                      this node's history
  quorate audit --config n1/node.toml --export h.history   the same, also saved to a file
  quorate audit h.history --genesis genesis.toml           an export, against your own genesis
  quorate audit k.proof --genesis genesis.toml             a single write, from `kv get --proof`

Each batch must follow its predecessor, and be signed by a quorum of the validators at its \
height. Otherwise the audit names the first invalid batch and exits with code 1. To detect a \
truncated history, pass the tip from another audit with --tip.";

const MEMBER_HELP: &str = "\
With driver raft, the leader performs the change. With driver quorum, the operators of a quorum \
of validators must each approve it at their own node. `approve`, `remove` and `power` approve it \
at every node in the client configuration, and return once it is active.";

const VALIDATOR_HELP: &str = "\
Examples:
  quorate validator init n5=10.0.0.5:7410 --out n5                create keys, and n5/n5.card
  quorate validator install n5.bundle --into n5                   add the authority's answer
  quorate validator join --config n5/node.toml --out n5.change    ask to become a validator
  quorate validator new-key --config n2/node.toml --out n2.change create a new key for n2
  quorate validator show n2.change                                print the change
  quorate --connect client.toml member approve n2.change          approve it";

const DEV_HELP: &str = "\
Examples:
  quorate dev                       one node, driver local
  quorate dev --nodes 3             three nodes, driver raft
  quorate dev kill-leader           measure a failover of the running cluster";

const INIT_CLUSTER_HELP: &str = "\
Example:
  quorate init-cluster --nodes n1=10.0.0.1:7410,n2=10.0.0.2:7410,n3=10.0.0.3:7410 --out cluster

The default driver is raft. Peers and clients reach a node at HOST:PORT: over UDP, or over TCP with --transport tcp.
With --driver quorum, each node also gets a signing key and the genesis; tolerating one Byzantine \
failure takes four nodes.";

const IMPORT_HELP: &str = "\
Lines:
  {\"org\":\"acme\",\"ns\":\"users\",\"op\":\"put\",\"key\":\"7\",\"text\":\"Ada\"}
  {\"org\":\"acme\",\"ns\":\"users\",\"op\":\"put\",\"key\":\"8\",\"val\":\"/wA=\"}    val is base64
  {\"org\":\"acme\",\"ns\":\"users\",\"op\":\"del\",\"key\":\"7\"}

A JSON array has the same objects, and a CSV file has these fields in its header. Import any other \
objects or rows with --into and --key:
  quorate import users.csv --into acme/users --key id

You can interrupt or kill an import at any time: the same command resumes it. If the file has \
changed or its import has completed, the command starts from the first line.";

const TXN_HELP: &str = "\
Words:
  [if CONDITION.. then] STEP.. [else STEP..]

Conditions, all of which must hold:
  exists KEY    absent KEY    revision KEY N    value KEY VALUE

Steps:
  put KEY VALUE [ttl TIME]    del KEY    get KEY

Examples:
  quorate txn acme/bank put ann 100 put bob 0
  quorate txn acme/bank if value ann 100 value bob 0 then put ann 70 put bob 30 else get ann

The first line of the output says `succeeded` or `failed`, with the namespace's revision. Each \
step adds a line. If a condition fails, the steps after `else` run, and the exit code is 1.";

const EVENTS_HELP: &str = "\
Examples:
  quorate events append acme/orders order-7 created --if-last 0 --status open --label customer=ann
  quorate events read acme/orders order-7
  quorate events list acme/orders --status open
  quorate --connect client.toml events follow acme/orders --after 12:3
  quorate events archive acme/orders --status done --to /var/archive";

const REHEARSE_HELP: &str = "\
Run it with the new program before an upgrade, on a stopped node or on a copy of its data \
directory. It writes nothing. The exit code is 1 if an outcome differs.

Examples:
  quorate rehearse --data-dir copy-of-today
  quorate rehearse --data-dir copy-of-today --since copy-of-yesterday";

const COMPLETIONS_HELP: &str = "\
Examples:
  quorate completions bash > ~/.local/share/bash-completion/completions/quorate
  quorate completions fish > ~/.config/fish/completions/quorate.fish";

const MAN_HELP: &str = "\
Examples:
  quorate man kv put | man -l -
  quorate man --out /usr/local/share/man/man1";

const KV_HELP: &str = "\
Examples:
  quorate kv put acme/users 7 Ada
  quorate kv get acme/users 7
  quorate kv list acme/users --prefix 7 --limit 10
  quorate kv put acme/users 7 Grace --if-revision 1   only if it is at revision 1
  quorate kv put acme/users -- -7 -Ada                arguments after -- are not options";

const WATCH_HELP: &str = "\
Examples:
  quorate watch acme/users                        all changes from now on
  quorate watch acme/users --prefix 7 --from 1    with the history of these keys
  quorate watch acme/users --after 18.2           resume after the line that begins with 18.2

Each line has a cursor, `put` or `del`, the key and the value, separated by tabs. A key that \
expires is deleted. The exit code is 1 if the history no longer has the changes.";

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = shard)]
    pub(crate) shard: ShardKey,
    /// Only keys that start with this prefix
    #[arg(long, value_name = "P", default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,
    /// Start with the changes of this revision [default: the next one]
    #[arg(long, value_name = "REVISION")]
    pub(crate) from: Option<u64>,
    /// Resume after this cursor, from a watch of the same namespace and prefix
    #[arg(long, value_name = "CURSOR", conflicts_with = "from")]
    pub(crate) after: Option<WatchCursor>,
    /// Exit after this many changes
    #[arg(long, value_name = "CHANGES")]
    pub(crate) limit: Option<u64>,
    /// Exit once the watch is up to date; without --connect, it always does
    #[arg(long)]
    pub(crate) no_follow: bool,
    /// How often to check that the watch is up to date, from 100ms to 1m
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = progress_interval)]
    pub(crate) progress_every: Duration,
}

fn progress_interval(text: &str) -> Result<Duration, DurationError> {
    let time = humantime::parse_duration(text)?;
    let (min, max) = (WatchOptions::INTERVAL_MIN, WatchOptions::INTERVAL_MAX);
    (min..=max).contains(&time).then_some(time).ok_or(DurationError::ProgressIntervalOutOfRange)
}

#[derive(Debug, Args)]
pub(crate) struct WatchdogArgs {
    /// Time between SIGTERM and SIGKILL
    pub(crate) grace_ms: u32,
    /// Standard input names a process group instead of a process
    #[arg(long)]
    pub(crate) group: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// A data directory, or a file written by --export or `kv get --proof` [default: the configured
    /// data directory]
    #[arg(value_name = "DIR|FILE")]
    pub(crate) path: Option<PathBuf>,
    /// The cluster's genesis file, from a trusted source [default: the configured node's genesis]
    #[arg(long, value_name = "FILE")]
    pub(crate) genesis: Option<PathBuf>,
    /// Require that the history reaches this height, and has this hash there
    #[arg(long, value_name = "HEIGHT:HASH")]
    pub(crate) tip: Option<Tip>,
    /// Audit only this group of a data directory [default: all; --tip and --export concern group 0]
    #[arg(long, value_name = "GROUP")]
    pub(crate) group: Option<u32>,
    /// Write the verified history to a new file, which can be audited anywhere
    #[arg(long, value_name = "FILE")]
    pub(crate) export: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Refresh at this interval until ^C
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "2",
        value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) watch: Option<u64>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BenchArgs {
    /// Number of concurrent callers, each with one call in flight
    #[arg(long, default_value_t = 64,
          value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=100_000))]
    pub(crate) clients: usize,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 100,
          value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(0..=1_000_000))]
    pub(crate) value_bytes: usize,
    /// Number of distinct keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) keys: u64,
    /// Number of namespaces to spread the keys over; use several to load several groups
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub(crate) namespaces: u64,
    /// Percentage of calls that are reads
    #[arg(long, default_value_t = 0, value_name = "PERCENT",
          value_parser = clap::value_parser!(u8).range(..=100))]
    pub(crate) reads: u8,
    /// Duration of the benchmark, as in 10s
    #[arg(long, default_value = "10s", value_parser = humantime::parse_duration)]
    pub(crate) time: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    #[command(subcommand)]
    pub(crate) command: MemberCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Print the members with their role and health
    List,
    /// Add a running node; it catches up as a learner and then becomes a voter
    Add {
        /// An id that the cluster has never used, and the address at which peers reach the node
        #[arg(value_name = "n4=HOST:PORT")]
        node: NodeAt,
        /// Keep the node a non-voting learner
        #[arg(long)]
        learner: bool,
    },
    /// Promote a learner to voter once it has caught up
    Promote {
        /// The learner
        #[arg(value_name = "n4")]
        node: NodeId,
    },
    /// Driver quorum: approve a validator change at every node in the client configuration
    Approve {
        /// Change files from `quorate validator` or `quorate init-node`; several form one change
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
    /// Driver quorum: approve a new voting power for a validator
    Power {
        /// The validator
        #[arg(value_name = "n2")]
        node: NodeId,
        /// The new voting power
        #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
        power: u64,
    },
    /// Remove a member; keep its node running until the removal completes
    Remove {
        /// The member
        #[arg(value_name = "n2")]
        node: NodeId,
    },
    /// Replace a member with a running new node in one step
    Replace {
        /// The member to remove
        #[arg(value_name = "n2")]
        old: NodeId,
        /// An id that the cluster has never used, and the address at which peers reach the new node
        #[arg(value_name = "n4=HOST:PORT")]
        new: NodeAt,
    },
    /// Transfer the leadership to a voter
    Transfer {
        /// The voter
        #[arg(value_name = "n2")]
        to: NodeId,
        /// Only this group [default: all groups]
        #[arg(long, value_name = "GROUP")]
        group: Option<u32>,
    },
    /// Make a voter start an election at once, for tests and debugging
    Campaign {
        /// The voter
        #[arg(value_name = "n2")]
        node: NodeId,
        /// Only this group [default: all groups]
        #[arg(long, value_name = "GROUP")]
        group: Option<u32>,
    },
    /// Attach a text to a member; `member list` shows it
    SetData {
        /// The member
        #[arg(value_name = "n2")]
        node: NodeId,
        /// At most 512 bytes; an empty text removes the data
        text: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ValidatorCommand {
    /// Create your own keys for a node, and a card file with the public keys
    Init(InitValidatorArgs),
    /// Verify and install the certificate bundle that the authority has issued for your card
    Install(InstallArgs),
    /// Generate the key of another client, and add it to your card
    NewClient {
        /// The client's name; to replace a client's key, first move its directory away
        name: String,
        /// Your card, in the directory that `validator init` created
        #[arg(long, value_name = "FILE")]
        card: PathBuf,
    },
    /// Create the change file that adds the configured node as a new or returning validator
    Join {
        /// The change file to create
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Create the node's next signing key in next_key_file, and a change file that activates it
    NewKey {
        /// Signature scheme; all validators must switch together [default: the current scheme]
        #[arg(long)]
        scheme: Option<Scheme>,
        /// The change file to create
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Combine new keys of all validators into a change of the signature scheme
    Scheme {
        /// Files from `new-key --scheme`, one per validator
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
        /// The change file to create
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Print change files; with --connect, warn if losing one validator would stop the cluster
    Show {
        /// Change files
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    #[command(subcommand)]
    pub(crate) command: Option<DevCommand>,
    /// Number of nodes, 1 to 9 [default: 1, or as many as the directory has]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=9))]
    pub(crate) nodes: Option<u8>,
    /// Directory for data and certificates
    #[arg(long, value_name = "DIR", default_value = "quorate-dev")]
    #[arg(value_parser = new_directory::parser())]
    pub(crate) dir: PathBuf,
    /// Port of n1; the other nodes use the following ports [default: any free ports]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) base_port: Option<u16>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Kill the leader under write load; print the new leader, the longest gap and any lost writes
    KillLeader {
        /// Directory of the running `quorate dev`
        #[arg(long, value_name = "DIR", default_value = "quorate-dev")]
        dir: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The file to import; see below
    pub(crate) file: PathBuf,
    /// The file's format [default: detected from its beginning and its name]
    #[arg(long, value_enum)]
    pub(crate) format: Option<ImportFormat>,
    /// The encoding of a file without a byte order mark, such as windows-1252 [default: utf-8]
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(crate) encoding: Option<&'static encoding_rs::Encoding>,
    /// The character between the fields of a table, or `tab` [default: detected from the header]
    #[arg(long, value_name = "CHARACTER", value_parser = delimiter)]
    pub(crate) delimiter: Option<u8>,
    /// The line of a table's header; the lines above it are skipped [default: detected]
    #[arg(long, value_name = "LINE", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) header_line: Option<u64>,
    /// Column names for a table without a header
    ///
    /// With --header-line, these names replace those in the header. An empty name skips its column.
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    pub(crate) columns: Option<Vec<String>>,
    /// Put each object or row into this namespace
    #[arg(long, value_name = "ORG/NS", value_parser = shard, requires = "key")]
    pub(crate) into: Option<ShardKey>,
    /// With --into: the field or column that holds the key; `a.b` is a nested field
    #[arg(long, value_name = "FIELD", requires = "into")]
    pub(crate) key: Option<String>,
    /// With --into: the field or column that holds the value [default: the whole record, as JSON]
    #[arg(long, value_name = "FIELD", requires = "into")]
    pub(crate) value: Option<String>,
    /// Propose at most this many frames (records) per second
    #[arg(long, value_name = "FRAMES", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) rate: Option<u64>,
    /// Print a line to standard error after every FRAMES answered frames, instead of a progress bar
    #[arg(long, value_name = "FRAMES", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) report_every: Option<u64>,
    /// Directory for the import's progress [default: imports in the data directory;
    /// ./quorate-import with --connect]
    #[arg(long, value_name = "DIR")]
    pub(crate) state: Option<PathBuf>,
    /// Start from the first line instead of resuming an unfinished import of this file
    #[arg(long)]
    pub(crate) anew: bool,
}

/// Parses the value of `--encoding`, a label of the WHATWG Encoding Standard.
fn encoding(name: &str) -> Result<&'static encoding_rs::Encoding, &'static str> {
    encoding_rs::Encoding::for_label_no_replacement(name.as_bytes())
        .ok_or("expected an encoding of the web, such as windows-1252, shift_jis or utf-16le")
}

/// Parses the value of `--delimiter`: `tab`, `\t`, or one ASCII character other than a quote or a
/// line break.
fn delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected `tab`, or one ASCII character that is no quote"),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ImportFormat {
    /// One JSON object on each line.
    Ndjson,
    /// One JSON array of objects.
    Json,
    /// A header and rows, separated by commas, semicolons, tabs or bars.
    Csv,
    /// A header and rows, separated by tabs; quotes are text.
    Tsv,
}

#[derive(Debug, Args)]
pub(crate) struct RehearseArgs {
    /// Start from the checkpoint in this earlier copy of the data directory, if the log was trimmed
    #[arg(long, value_name = "DIR")]
    pub(crate) since: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// The command whose page to print, such as `kv put`
    #[arg(value_name = "NAME")]
    pub(crate) command: Vec<String>,
    /// Write the pages of all commands to this directory
    #[arg(long, value_name = "DIR", conflicts_with = "command")]
    pub(crate) out: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct TxnArgs {
    /// Organisation and namespace
    #[arg(value_name = "ORG/NS", value_parser = shard)]
    pub(crate) shard: ShardKey,
    /// Conditions and steps; see below
    #[arg(value_name = "WORD", required = true, allow_negative_numbers = true)]
    pub(crate) words: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Only the namespaces of this organisation
    #[arg(long, value_parser = org)]
    pub(crate) org: Option<String>,
    /// Only this namespace
    #[arg(long, value_name = "ORG/NS", value_parser = shard, conflicts_with = "org")]
    pub(crate) namespace: Option<ShardKey>,
    /// Write to this file instead of standard output; the file appears once it is complete
    #[arg(long, value_name = "FILE", value_parser = crate::stored_data::new_directory::parser())]
    pub(crate) out: Option<PathBuf>,
    /// Exit with 0 even if the export omits data
    ///
    /// An export cannot hold events, etcd keys, values of replicated types or times to live.
    /// Without this flag, omitting any of them causes exit code 1.
    #[arg(long)]
    pub(crate) keys_only: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Print the value of a key, and its revision to standard error
    ///
    /// The value is printed exactly as stored. On a terminal, a newline follows it.
    Get {
        /// Organisation and namespace
        #[arg(value_name = "ORG/NS", value_parser = shard)]
        shard: ShardKey,
        /// The key
        key: String,
        /// Driver quorum, on a stopped node: save a proof of the key's newest write to a new file,
        /// which `quorate audit FILE` verifies
        #[arg(long, value_name = "FILE")]
        proof: Option<PathBuf>,
        /// Read from one node without consulting the others; the result may be stale
        #[arg(long, conflicts_with = "proof")]
        local: bool,
    },
    /// Set a key and print its revision, which counts the changes in its namespace
    Put {
        /// Organisation and namespace
        #[arg(value_name = "ORG/NS", value_parser = shard)]
        shard: ShardKey,
        /// The key
        key: String,
        /// The value; - reads it from standard input
        value: String,
        /// Time to live, as in 90s or 1h [default: no expiry]
        #[arg(long, value_name = "TIME", value_parser = time_to_live)]
        ttl: Option<Duration>,
        /// Only if the key does not exist
        #[arg(long)]
        if_absent: bool,
        /// Only if the key has this revision, as printed by `kv get` and `kv list`
        #[arg(long, value_name = "N", conflicts_with = "if_absent")]
        if_revision: Option<u64>,
    },
    /// Delete a key, or all keys with a prefix, and print the revision of the deletion
    #[command(visible_alias = "delete")]
    Del {
        /// Organisation and namespace
        #[arg(value_name = "ORG/NS", value_parser = shard)]
        shard: ShardKey,
        /// The key
        #[arg(required_unless_present = "prefix")]
        key: Option<String>,
        /// Only if the key has this revision, as printed by `kv get` and `kv list`
        #[arg(long, value_name = "N")]
        if_revision: Option<u64>,
        /// Delete all keys with this prefix, 10,000 per write; '' matches every key
        #[arg(long, value_name = "P", conflicts_with_all = ["key", "if_revision"])]
        prefix: Option<String>,
    },
    /// Print keys in order: key, revision and value, with tabs between them
    List {
        /// Organisation and namespace
        #[arg(value_name = "ORG/NS", value_parser = shard)]
        shard: ShardKey,
        /// Only keys that start with this prefix
        #[arg(long, default_value = "")]
        prefix: String,
        /// Maximum number of keys
        #[arg(long, value_name = "KEYS")]
        limit: Option<u64>,
        /// Read from one node without consulting the others; the result may be stale
        #[arg(long)]
        local: bool,
    },
    /// Print the state size and limit of each group; with BYTES, set the limit
    ///
    /// Writes that would exceed the limit are refused. The limit applies to all nodes, and each
    /// node needs enough memory for it.
    Limit {
        /// The new limit of each group
        bytes: Option<u64>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum TypeCommand {
    /// List the types of each group, with their active version, values and awaited members
    List,
    /// Delete the value of a type in a namespace, which resets it to the type's default
    Remove {
        /// The name of the type
        name: String,
        /// The namespace, as in acme/bank
        #[arg(value_parser = shard)]
        namespace: ShardKey,
    },
    /// Activate the answering node's version of a type, without waiting for the other members
    ///
    /// A member whose program lacks this version or its commands stops until it is upgraded.
    Activate {
        /// The name of the type
        name: String,
    },
    /// Resume running effects after a restore or a recovery
    ///
    /// Effects that the original cluster has run since the backup run again, with the same ids.
    ReleaseEffects,
    /// Print the waiting effects of a value, oldest first: the id, the size and the content
    Effects {
        /// The name of the type
        name: String,
        /// The namespace, as in acme/bank
        #[arg(value_parser = shard)]
        namespace: ShardKey,
    },
    /// Delete one waiting effect, without running it
    DropEffect {
        /// The id that `type effects` or the status shows, as in acme/bank/bank/1.42.0.0
        id: String,
    },
    /// Delete the waiting effects of a value, without running them
    DiscardEffects {
        /// The name of the type
        name: String,
        /// The namespace, as in acme/bank
        #[arg(value_parser = shard)]
        namespace: ShardKey,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Check the configuration, certificates and keys without starting a node
    Check,
    /// Print every setting with its value and source; tables such as [driver.raft] show only the
    /// keys that are set
    Explain,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DriverCommand {
    /// Print which driver wrote the data directory
    Show,
    /// Convert the data directory to another driver, keeping all records, revisions and sessions
    #[command(after_help = SWITCH_HELP)]
    Switch(SwitchArgs),
}

const SWITCH_HELP: &str = "\
The node must be stopped. The command backs up the data directory, rewrites all decided data for \
the new driver, verifies the result, and activates it atomically. If the command is killed, the \
directory is either unchanged or fully converted. Afterwards the node is the only voter. Set \
`kind` in [driver], start the node, and add the others:

  quorate driver switch --to raft --config n1.toml
  quorate serve --config n1.toml
  quorate member add n2=HOST:PORT --connect client.toml

Before switching from raft, remove the other voters; otherwise this replica may lack decided \
writes.";

#[derive(Debug, Args)]
pub(crate) struct SwitchArgs {
    /// The new driver
    #[arg(long, value_name = "NAME")]
    pub(crate) to: String,
    /// Continue from this replica, losing writes that only other replicas have. Never use this on
    /// two replicas of a cluster
    #[arg(long)]
    pub(crate) from_this_replica: bool,
    /// New or empty directory for the backup [default: the data directory's path with
    /// .before-switch-1 appended]
    #[arg(long, value_name = "DIR", value_parser = new_directory::parser())]
    pub(crate) backup: Option<PathBuf>,
}

fn shard(text: &str) -> Result<ShardKey, NameError> {
    ShardKey::parse(text)
}

fn org(text: &str) -> Result<String, NameError> {
    ShardKey::new(text, "any").map(|_| text.into())
}

/// Parses a time to live of at least one millisecond, the resolution of log time.
pub(crate) fn time_to_live(text: &str) -> Result<Duration, DurationError> {
    let time = humantime::parse_duration(text)?;
    match time.as_millis() {
        0 => Err(DurationError::TimeToLiveTooShort),
        _ => Ok(time),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    #[test]
    fn clap_definition_is_valid() {
        super::Cli::command().debug_assert();
    }

    /// The terminal wraps long lines, so a hard line break would leave ragged text.
    #[test]
    fn help_sentences_have_no_line_breaks() {
        let mut commands = vec![super::Cli::command()];
        while let Some(command) = commands.pop() {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for (line, next) in help.lines().zip(help.lines().skip(1)) {
                let is_text = |line: &str| !line.is_empty() && !line.starts_with(' ');
                let is_whole = !is_text(line) || !is_text(next) || line.ends_with('.');
                assert!(is_whole, "{}: {line}\n{next}", command.get_name());
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }
}
