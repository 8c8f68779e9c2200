//! The options of the commands that create clusters, secrets and TLS certificates.

use std::num::{NonZeroU16, NonZeroU64};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate::NodeId;
use quorate::certificate::{FaultModel, Scheme};
use quorate::setup::{Address, Cluster};

use crate::nodes::address::{NodeAt, host_name};
use crate::stored_data::new_directory;

/// The default transport.
pub(crate) const QUIC: &str = "quic";

#[derive(Debug, Args)]
pub(crate) struct InitClusterArgs {
    /// Driver raft: the addresses of the first nodes, which share one secret
    ///
    /// These nodes form the cluster, and maintain its membership, by themselves.
    #[arg(
        long,
        required_unless_present_any = ["nodes", "cards"],
        value_delimiter = ',',
        value_name = "HOST:PORT,.."
    )]
    pub(crate) founders: Vec<Address>,
    /// The id and the address of each node of a cluster without a secret; each gets a directory
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "n1=HOST:PORT,..",
        conflicts_with = "founders"
    )]
    pub(crate) nodes: Vec<NodeAt>,
    /// Driver quorum: the card files from `validator init`; each gets a certificate bundle
    #[arg(long, value_delimiter = ',', value_name = "FILE,..")]
    #[arg(conflicts_with_all = ["founders", "nodes", "from", "scheme"])]
    pub(crate) cards: Vec<PathBuf>,
    /// How long the first nodes are permitted to create the cluster
    #[arg(long, value_name = "TIME", default_value = "1day")]
    #[arg(conflicts_with_all = ["cards", "from"], value_parser = humantime::parse_duration)]
    pub(crate) found_within: Duration,
    /// The directory to create; if it exists, it must be empty
    #[arg(long, value_name = "DIR", value_parser = new_directory::parser())]
    pub(crate) out: PathBuf,
    /// Grow the cluster from the data of a single node, which the other nodes join
    ///
    /// That node must be in --nodes, or be the first of --founders.
    #[arg(long, value_name = "DATA_DIR")]
    pub(crate) from: Option<PathBuf>,
    /// Validity of the TLS certificates of nodes and clients
    #[arg(long, value_name = "DAYS", value_parser = validity_days())]
    #[arg(default_value_t = Cluster::CERTIFICATE_DAYS)]
    pub(crate) validity_days: u32,
    /// Driver quorum: the faults to tolerate, byzantine or crash [default: byzantine]
    #[arg(long, value_name = "WORD")]
    pub(crate) fault_model: Option<FaultModel>,
    /// Driver quorum: signature scheme, ed25519, ml-dsa-65 or hybrid [default: ed25519]
    #[arg(long, value_name = "WORD")]
    pub(crate) scheme: Option<Scheme>,
    /// Fault model crash: make clients sign their calls, which access rules require
    ///
    /// Under fault model byzantine, clients always sign.
    #[arg(long)]
    pub(crate) signed_frames: bool,
    /// Driver quorum: rotate even a healthy proposer after this many heights [default: 1000]
    #[arg(long, value_name = "HEIGHTS")]
    pub(crate) rotate_every: Option<NonZeroU64>,
    /// How nodes and clients connect
    #[arg(long, value_name = "WORD", default_value = QUIC, value_parser = [QUIC, "tcp"])]
    pub(crate) transport: String,
    /// Names of the clients; each gets its own directory
    #[arg(long, value_delimiter = ',', value_name = "NAME,..", default_value = "client")]
    pub(crate) clients: Vec<String>,
    /// More host names under which HTTP clients reach every node, such as a load balancer's
    #[arg(long, value_delimiter = ',', value_name = "HOST,..", value_parser = host_name)]
    pub(crate) http_hosts: Vec<String>,
    /// With --founders: serve HTTPS on this port, as in 7480
    #[arg(long, value_name = "PORT", conflicts_with_all = ["nodes", "cards"])]
    pub(crate) http: Option<NonZeroU16>,
    /// With --founders: serve the etcd API on this port, as in 2379
    #[arg(long, value_name = "PORT", conflicts_with_all = ["nodes", "cards"])]
    pub(crate) etcd: Option<NonZeroU16>,
    /// With --founders: back up each hour to this bucket, or to a directory that all nodes mount
    #[arg(long, value_name = "URL", conflicts_with_all = ["nodes", "cards"])]
    pub(crate) backup: Option<String>,
    /// The clients and tokens with all rights, or '*' for all [default: the first of --clients]
    ///
    /// Other clients and tokens may only monitor. This applies until the first access rule is
    /// added.
    #[arg(long, value_name = "NAME,..")]
    pub(crate) admin: Option<String>,
    /// With --founders: copy the settings and tokens of this node.toml [default: the node.toml next
    /// to --from]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nodes", "cards"])]
    pub(crate) like: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct InitNodeArgs {
    /// An id that the cluster has never used, and the address at which peers reach the node
    #[arg(value_name = "n4=HOST:PORT", required_unless_present = "card")]
    pub(crate) node: Option<NodeAt>,
    /// Driver quorum: issue a certificate bundle for this card file from `validator init`
    #[arg(long, value_name = "FILE", conflicts_with = "node")]
    pub(crate) card: Option<PathBuf>,
    /// With --card: accept an id or host that the cluster already knows
    ///
    /// Use this when its owner renews its certificates, or returns to the cluster.
    #[arg(long, conflicts_with = "node")]
    pub(crate) again: bool,
    /// Driver quorum: the current signature scheme [default: the scheme in the genesis]
    #[arg(long, value_name = "WORD", conflicts_with = "card")]
    pub(crate) scheme: Option<Scheme>,
    /// The output directory of init-cluster, which holds the certificate authority
    #[arg(long, value_name = "DIR")]
    pub(crate) authority: PathBuf,
    /// Validity of the node's TLS certificate
    #[arg(long, value_name = "DAYS", value_parser = validity_days())]
    #[arg(default_value_t = Cluster::CERTIFICATE_DAYS)]
    pub(crate) validity_days: u32,
}

#[derive(Debug, Args)]
pub(crate) struct InitValidatorArgs {
    /// The id of your node, and the address at which the others reach it
    #[arg(value_name = "n1=HOST:PORT")]
    pub(crate) node: NodeAt,
    /// The directory of the node; if it exists, it must be empty
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// The signature scheme of the cluster: ed25519, ml-dsa-65 or hybrid
    #[arg(long, value_name = "WORD", default_value = "ed25519")]
    pub(crate) scheme: Scheme,
    /// Your clients besides the operator; the cluster knows each as NAME@n1
    #[arg(long, value_delimiter = ',', value_name = "NAME,..", default_value = "client")]
    pub(crate) clients: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct InstallArgs {
    /// The bundle that the certificate authority has issued for your card
    #[arg(value_name = "FILE")]
    pub(crate) bundle: PathBuf,
    /// The directory that `validator init` created
    #[arg(long, value_name = "DIR")]
    pub(crate) into: PathBuf,
    /// The node was a founder, has been removed, and returns with new keys
    #[arg(long)]
    pub(crate) returning: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertsCommand {
    /// Print subject, issuer and validity of the TLS certificates of --connect or --config
    Show {
        /// PEM files to show instead of the configured ones
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Replace the TLS certificate and key of a node or client
    Renew(RenewArgs),
    /// Create a new secret for the nodes, or the first secret of an existing cluster
    NewSecret(AuthorityArgs),
    /// Print a new token for HTTP and etcd, and add its hash to the tokens of the nodes
    NewToken(NewTokenArgs),
    /// Replace the authority, the secret and all TLS certificates; the old ones stay valid
    Rotate(RotateArgs),
    /// Permanently revoke a client, a TLS certificate or a secret, and close its connections
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AuthorityArgs {
    /// The output directory of init-cluster, which holds the certificate authority
    #[arg(long, value_name = "DIR")]
    pub(crate) authority: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct NewTokenArgs {
    /// The principal: the name under which the access rules know the token
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// The file of http.tokens_file, such as cluster/node/tokens; it is created if it is missing
    #[arg(long, value_name = "FILE")]
    pub(crate) tokens: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    #[command(flatten)]
    pub(crate) of: AuthorityArgs,
    /// Validity of the new TLS certificates of nodes and clients
    #[arg(long, value_name = "DAYS", value_parser = validity_days())]
    #[arg(default_value_t = Cluster::CERTIFICATE_DAYS)]
    pub(crate) validity_days: u32,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("what").required(true))]
pub(crate) struct RevokeArgs {
    /// A PEM file, whose first certificate is revoked
    #[arg(value_name = "FILE", group = "what")]
    pub(crate) file: Option<PathBuf>,
    /// Revoke all certificates issued to this client so far
    #[arg(long, value_name = "NAME", group = "what", requires = "authority")]
    pub(crate) client: Option<String>,
    /// Repeat the revocations that --authority has recorded, after a restore or a recovery
    #[arg(long, group = "what", requires = "authority")]
    pub(crate) again: bool,
    /// Remove this node, and revoke its certificate; if it had the secret, make a new one
    #[arg(long, value_name = "n2", group = "what", requires = "authority")]
    pub(crate) node: Option<NodeId>,
    /// Revoke the secrets and authorities that `certs new-secret` and `certs rotate` have replaced
    #[arg(long, group = "what", requires = "authority")]
    pub(crate) retired: bool,
    /// The output directory of init-cluster, which holds the certificate authority
    #[arg(long, value_name = "DIR")]
    pub(crate) authority: Option<PathBuf>,
    /// Revoke at once, even if members still depend on the key; those members are disconnected
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct RenewArgs {
    /// The output directory of init-cluster, which holds the certificate authority
    #[arg(long, value_name = "DIR")]
    pub(crate) authority: PathBuf,
    /// The node
    #[arg(long, value_name = "n2", required_unless_present = "client")]
    pub(crate) node: Option<NodeId>,
    /// The client; a new client gets a new directory
    #[arg(long, value_name = "NAME", conflicts_with = "node")]
    pub(crate) client: Option<String>,
    /// The directory with the old certificate [default: the node's or client's under --authority]
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// Validity of the new TLS certificate
    #[arg(long, value_name = "DAYS", value_parser = validity_days())]
    #[arg(default_value_t = Cluster::CERTIFICATE_DAYS)]
    pub(crate) validity_days: u32,
}

/// Limits the validity to that of a new certificate authority.
fn validity_days() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=3650)
}
