//! The arguments of `quorate access`.

use std::num::NonZeroU64;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate::ShardKey;
use quorate::access::{Limit, Pattern, Policy, PolicyError, Right};
use quorate::certificate::{Malformed, ParseError, PublicKey, Scheme};

pub(crate) const ACCESS_HELP: &str = "\
Examples:
  quorate access grant client '*' admin              first make yourself an administrator
  quorate access grant shop 'acme/orders*' read,write
  quorate access limit --principal '*' --writes-per-second 1000
  quorate access limit --namespaces 'acme/*' --total-bytes 100000000
  quorate access list

A principal is the name in a client's TLS certificate, or of an HTTP token. Without rules, every \
principal may do everything. From the first rule on, only what a rule allows is permitted.

A change that would lock you out needs --force. `disable` removes the last rule. The principal \
quorate-root always has every right: `quorate certs renew --client quorate-root` creates it.

With driver quorum, rules need `init-cluster --signed-frames`. Create a key with `keygen` for \
quorate-root and for each principal that writes, register it with `key`, and name its file as \
signing_key_file in the principal's client.toml.";

#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    #[command(flatten)]
    Policy(PolicyCommand),
    /// Write a new signing key for driver quorum to a file, and print its public key
    Keygen {
        /// The file to create
        file: PathBuf,
        /// The signature scheme: ed25519, ml-dsa-65 or hybrid
        #[arg(long, default_value_t = Scheme::Ed25519)]
        scheme: Scheme,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Print all rules, limits and keys; exit with 1 if the groups disagree
    List,
    /// Print the rights of a principal on a namespace; exit with 1 if it has none
    Check {
        /// The name of the principal
        principal: String,
        /// The namespace, as ORG/NAME
        #[arg(value_name = "NAMESPACE", value_parser = ShardKey::parse)]
        shard: ShardKey,
    },
    /// Give a principal rights on namespaces
    Grant {
        /// The name of the principal, or '*' for all
        principal: String,
        /// '*', 'ORG/*', 'ORG/PREFIX*' or ORG/NAME
        namespaces: Pattern,
        /// Any of read, write, watch and admin, separated by commas
        #[arg(required = true, value_delimiter = ',')]
        rights: Vec<Right>,
        #[command(flatten)]
        force: Force,
    },
    /// Remove rights from a rule
    Revoke {
        /// The principal, as in the rule
        principal: String,
        /// The namespaces, as in the rule
        namespaces: Pattern,
        /// The rights, separated by commas [default: all]
        #[arg(value_delimiter = ',')]
        rights: Vec<Right>,
        #[command(flatten)]
        force: Force,
    },
    /// Remove all rules, the limit and the key of a principal
    Remove {
        /// The name of the principal
        principal: String,
        #[command(flatten)]
        force: Force,
    },
    /// Set the limits of a principal or of namespaces, replacing the previous ones
    Limit {
        #[command(flatten)]
        subject: Subject,
        #[command(flatten)]
        amounts: Amounts,
    },
    /// Remove the limits of a principal or of namespaces
    Unlimit {
        #[command(flatten)]
        subject: Subject,
    },
    /// Register the public key of a principal, for driver quorum
    Key {
        /// The name of the principal
        principal: String,
        /// The output of `keygen`
        #[arg(value_parser = public_key)]
        key: PublicKey,
        #[command(flatten)]
        force: Force,
    },
    /// Complete an interrupted change: copy the policy of group 0 to all groups
    Sync,
    /// Remove all rules, limits and keys, so that cluster.admin decides who has rights
    Disable {
        /// The signing key of quorate-root, for data that was switched away from driver quorum
        #[arg(long, value_name = "FILE")]
        root_key: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Force {
    /// Make the change even if it locks you out, or removes the last rule
    #[arg(long)]
    pub(super) force: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Subject {
    /// A principal, or '*' for each principal without a limit of its own
    #[arg(long, value_name = "NAME")]
    principal: Option<String>,
    /// A pattern of namespaces; the limit applies to each namespace that matches
    ///
    /// If several patterns match a namespace, only the narrowest applies, except for --total-bytes.
    #[arg(long, value_name = "PATTERN")]
    namespaces: Option<Pattern>,
}

impl Subject {
    pub(super) fn set_limit(
        &self,
        policy: &mut Policy,
        limit: Option<Limit>,
    ) -> Result<(), PolicyError> {
        match (&self.principal, &self.namespaces) {
            (Some(principal), _) => policy.limit_principal(principal, limit),
            (None, Some(namespaces)) => policy.limit_namespaces(namespaces.clone(), limit),
            (None, None) => unreachable!("the parser requires one of them"),
        }
    }
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct Amounts {
    /// Operations per second
    #[arg(long, value_name = "COUNT")]
    writes_per_second: Option<NonZeroU64>,
    /// Bytes of operations per second
    #[arg(long, value_name = "BYTES")]
    bytes_per_second: Option<NonZeroU64>,
    /// Bytes that a namespace may hold
    #[arg(long, value_name = "BYTES", conflicts_with = "principal")]
    stored_bytes: Option<u64>,
    /// Bytes that all matching namespaces may hold together in each group
    ///
    /// Each namespace counts 1,024 bytes in addition to its data.
    #[arg(long, value_name = "BYTES", conflicts_with = "principal")]
    total_bytes: Option<u64>,
    /// Exempt the principal or the namespaces from a broader limit
    #[arg(long, conflicts_with_all = [
        "writes_per_second", "bytes_per_second", "stored_bytes", "total_bytes",
    ])]
    exempt: bool,
}

impl Amounts {
    pub(super) fn limit(&self) -> Limit {
        let mut limit = Limit::default();
        limit.writes_per_second = self.writes_per_second;
        limit.bytes_per_second = self.bytes_per_second;
        limit.stored_bytes = self.stored_bytes;
        limit.total_bytes = self.total_bytes;
        limit
    }
}

/// Why an argument is not a public key with which a principal (a named client) can sign its calls.
#[derive(Debug, thiserror::Error)]
enum PublicKeyError {
    /// The text is not the encoding of a key.
    #[error(transparent)]
    Syntax(#[from] ParseError),
    /// The text decodes, but the key is unsafe, such as an Ed25519 point of small order.
    #[error(transparent)]
    Unusable(#[from] Malformed),
}

/// Parses a principal's public signing key from an argument, and refuses an unsafe key.
fn public_key(text: &str) -> Result<PublicKey, PublicKeyError> {
    let key = PublicKey::try_from(text.to_owned())?;
    key.check_usable()?;
    Ok(key)
}
