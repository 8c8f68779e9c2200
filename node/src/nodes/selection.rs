//! Selects the target of a command: a local data directory or a remote cluster.
//!
//! Flags take precedence over environment variables. The default is `./quorate-data`. A flag that
//! the command would ignore is an error.

use clap::ArgMatches;
use clap::parser::ValueSource;

use crate::cli::{Command, DevArgs, Global, KvCommand, ValidatorCommand};
use crate::exit::Failure;
use crate::nodes::target::is_address;
use crate::operating::access::arguments::AccessCommand;
use crate::setup::arguments::CertsCommand;

const CONNECT: &str = "--connect";
const CREDENTIAL: &str = "--credential";
const CONFIG: &str = "--config";
const DATA_DIR: &str = "--data-dir";
const DRIVER: &str = "--driver";
const DURABILITY: &str = "--durability";
const NO_CREATE: &str = "--no-create";

/// The targets that a command can work on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Takes {
    /// A cluster, or a data directory, which is the default.
    Either,
    /// A directory or a cluster, which the user must name. Locks need this: a lock in the default
    /// directory would not exclude the clients of a cluster.
    Named,
    /// Only a local data directory.
    Directory,
    /// Only a cluster. The listed flags are also allowed, because the command has another use for
    /// them.
    Cluster(&'static [&'static str]),
    /// No target. The listed flags are allowed, because the command has another use for them.
    Neither(&'static [&'static str]),
}

impl Takes {
    /// Returns the targets that a built-in command can work on.
    pub(crate) fn of(command: &Command) -> Self {
        use Command::*;
        match command {
            // The first arms are exceptions, in which an argument changes what the command needs. A
            // proof is built from a stopped node's files.
            Kv(KvCommand::Get { proof: Some(_), .. }) => Self::Directory,
            // These forms work only on files or backups that their arguments name.
            Backup(arguments) if arguments.command.is_some() => Self::Neither(&[]),
            Access(AccessCommand::Keygen { .. }) => Self::Neither(&[]),
            Audit(it) if it.path.is_some() && it.genesis.is_some() => Self::Neither(&[]),
            // Without files, this shows the certificates of the target.
            Certs(CertsCommand::Show { files }) if files.is_empty() => Self::Either,
            Import(_) | Export(_) | Kv(_) | Watch(_) | Txn(_) | Events(_) | Release(_)
            | Backup(_) | Compare | Status(_) | Member(_) | Access(_) | Namespace(_) | Type(_)
            | Bench(_) | EtcdImport(_) => Self::Either,
            Lock(_) | Lease(_) | Elect(_) => Self::Named,
            Config(_) | Verify | Rehearse(_) | Restore(_) | Recover(_) | Skip(_) | Repair(_)
            | Audit(_) | Driver(_) | Serve(_) => Self::Directory,
            Validator(ValidatorCommand::Join { .. } | ValidatorCommand::NewKey { .. }) => {
                Self::Directory
            }
            Validator(ValidatorCommand::Show { .. })
            | Certs(CertsCommand::Rotate(_) | CertsCommand::Revoke(_)) => Self::Cluster(&[]),
            EtcdGateway(_) => Self::Cluster(&[CONFIG]),
            Dev(DevArgs { command: None, .. }) => Self::Neither(&[DRIVER, DURABILITY, NO_CREATE]),
            InitCluster(_) => Self::Neither(&[DRIVER]),
            Dev(_)
            | InitNode(_)
            | Validator(_)
            | Certs(_)
            | LockWatchdog(_)
            | Completions { .. }
            | Man(_) => Self::Neither(&[]),
        }
    }
}

/// The flags and environment variables that the user has set to select a target.
#[derive(Debug, Default)]
struct Given {
    /// The target flags on the command line, such as `--connect`.
    flags: Vec<&'static str>,
    /// Whether `--durability memory` is among the flags.
    is_in_memory: bool,
    /// Whether `QUORATE_CONNECT` is set, and no flag overrides it.
    has_connect_variable: bool,
    /// Whether `QUORATE_CREDENTIAL` is set, and no flag overrides it.
    has_credential_variable: bool,
    /// The name of an environment variable that is set, and selects a data directory or a node's
    /// configuration.
    directory_variable: Option<&'static str>,
    /// Whether the cluster is named by `HOST:PORT` instead of a client's configuration file. Only
    /// an address needs a separate credential.
    is_address: bool,
}

/// Why the options do not select exactly one target that the command supports.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Conflict {
    /// The command would ignore this flag.
    #[error("this command does not use {0}; omit it")]
    Unused(&'static str),
    #[error(
        "this command works only on a node on this machine; omit {0}, and select the node with \
         --config or --data-dir"
    )]
    OnlyDirectory(&'static str),
    /// This flag is for a local node, but the target is a cluster.
    #[error("{0} cannot be used with --connect (or QUORATE_CONNECT); omit one of them")]
    WithCluster(&'static str),
    #[error(
        "QUORATE_CONNECT names a cluster, and {0} a node on this machine; unset one of them, or \
         choose with --connect, --config or --data-dir"
    )]
    Variables(&'static str),
    #[error(
        "{0} applies only to --connect HOST:PORT, because a client's file names its own \
         certificate; omit it, or connect to an address"
    )]
    Credential(&'static str),
    #[error(
        "this command needs the cluster that its rivals use: pass --connect, or set \
         QUORATE_CONNECT. For a node on this machine, pass --data-dir"
    )]
    /// A command such as `lock` has no target. It has no default, because a lock excludes only the
    /// clients that use the same cluster or directory.
    Unnamed,
}

impl Given {
    fn has(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }

    /// Returns the first given flag that is in none of the `allowed` lists.
    fn first_flag_but(&self, allowed: &[&[&str]]) -> Option<&'static str> {
        self.flags.iter().copied().find(|flag| !allowed.iter().any(|it| it.contains(flag)))
    }

    /// Returns whether the target is a cluster. Fails if the given options conflict with each
    /// other, or with `takes`, the targets that the command supports.
    fn select(&self, takes: Takes) -> Result<bool, Conflict> {
        const OF_CLUSTER: &[&str] = &[CONNECT, CREDENTIAL];
        let is_cluster = match takes {
            Takes::Neither(others) => {
                return self
                    .first_flag_but(&[others])
                    .map_or(Ok(false), |it| Err(Conflict::Unused(it)));
            }
            Takes::Directory => {
                let flag = OF_CLUSTER.iter().find(|flag| self.has(flag));
                return flag.map_or(Ok(false), |it| Err(Conflict::OnlyDirectory(it)));
            }
            Takes::Cluster(others) => match self.first_flag_but(&[OF_CLUSTER, others]) {
                Some(flag) => return Err(Conflict::Unused(flag)),
                None => self.has(CONNECT) || self.has_connect_variable,
            },
            Takes::Either | Takes::Named => {
                let is_cluster = self.names_cluster()?;
                if let (Some(true), Some(flag)) = (is_cluster, self.first_flag_but(&[OF_CLUSTER])) {
                    return Err(Conflict::WithCluster(flag));
                }
                // If the user has named no target, `Either` uses the default directory, and `Named`
                // fails.
                let default = (takes == Takes::Either).then_some(false);
                is_cluster.or(default).ok_or(Conflict::Unnamed)?
            }
        };
        // A credential applies only to a cluster that is named by its address.
        let uses_credential = is_cluster && self.is_address;
        if self.has(CREDENTIAL) && !uses_credential {
            return Err(Conflict::Credential(CREDENTIAL));
        }
        // If both variables are set and `QUORATE_CONNECT` names a client's configuration file, the
        // credential would be ignored, which is an error. With `--connect FILE`, the user has
        // overridden the environment on purpose.
        if self.has_credential_variable && is_cluster && !uses_credential && !self.has(CONNECT) {
            return Err(Conflict::Credential("QUORATE_CREDENTIAL"));
        }
        Ok(is_cluster)
    }

    /// Returns `Some(true)` if the options name a cluster, `Some(false)` if they name a local node,
    /// and `None` if they name neither. Environment variables count only if no flag names a target.
    fn names_cluster(&self) -> Result<Option<bool>, Conflict> {
        if self.has(CONNECT) || self.has(CONFIG) || self.has(DATA_DIR) || self.is_in_memory {
            return Ok(Some(self.has(CONNECT)));
        }
        match (self.has_connect_variable, self.directory_variable) {
            (true, Some(variable)) => Err(Conflict::Variables(variable)),
            (false, None) => Ok(None),
            (is_cluster, _) => Ok(Some(is_cluster)),
        }
    }
}

/// Selects the target of a command. In the result, `connect` is set only if the target is a
/// cluster.
///
/// `global` has the parsed options that all commands share, and `matches` shows whether each came
/// from a flag or a variable. `takes` says which targets the command supports.
pub(crate) fn select(
    mut global: Global,
    matches: &ArgMatches,
    takes: Takes,
) -> Result<Global, Failure> {
    let is_from = |source, id| matches.value_source(id) == Some(source);
    // Each option's id in clap, and its flag.
    let flags = [
        ("connect", CONNECT),
        ("credential", CREDENTIAL),
        ("config", CONFIG),
        ("data_dir", DATA_DIR),
        ("driver", DRIVER),
        ("durability", DURABILITY),
        ("no_create", NO_CREATE),
    ];
    let flags = flags.into_iter().filter(|(id, _)| is_from(ValueSource::CommandLine, id));
    let given = Given {
        flags: flags.map(|(_, flag)| flag).collect(),
        is_in_memory: global.durability.as_deref() == Some("memory"),
        has_connect_variable: is_from(ValueSource::EnvVariable, "connect"),
        has_credential_variable: is_from(ValueSource::EnvVariable, "credential"),
        directory_variable: ["QUORATE_CONFIG", "QUORATE_NODE_DATA_DIR"]
            .into_iter()
            .find(|variable| std::env::var_os(variable).is_some()),
        is_address: global.connect.as_deref().is_some_and(is_address),
    };
    if !given.select(takes).map_err(Failure::usage)? {
        global.connect = None;
    }
    Ok(global)
}

#[cfg(test)]
mod tests {
    use super::Conflict::*;
    use super::*;

    /// Builds a `Given` from a list of words: flags, `CONNECT`, `CREDENTIAL` or `CONFIG` for a set
    /// variable, `memory` for an in-memory node, and `address` for a cluster named by its address.
    fn given(words: &'static str) -> Given {
        let has = |word| words.split(' ').any(|it| it == word);
        Given {
            flags: words.split(' ').filter(|it| it.starts_with("--")).collect(),
            is_in_memory: has("memory"),
            has_connect_variable: has("CONNECT"),
            has_credential_variable: has("CREDENTIAL"),
            directory_variable: has("CONFIG").then_some("CONFIG"),
            is_address: has("address"),
        }
    }

    #[test]
    fn flags_choose_the_target_before_variables_and_no_option_is_dropped() {
        let gateway = Takes::Cluster(&[CONFIG]);
        for (takes, words, is_cluster) in [
            (Takes::Either, "", Ok(false)),
            (Takes::Either, "CONNECT", Ok(true)),
            (Takes::Either, "CONNECT --config", Ok(false)),
            (Takes::Either, "CONNECT CREDENTIAL --data-dir --driver", Ok(false)),
            (Takes::Either, "CONNECT --durability memory", Ok(false)),
            (Takes::Either, "CONFIG --connect", Ok(true)),
            (Takes::Either, "CONNECT CONFIG", Err(Variables("CONFIG"))),
            (Takes::Either, "--connect --config", Err(WithCluster(CONFIG))),
            (Takes::Either, "CONNECT --driver", Err(WithCluster(DRIVER))),
            (Takes::Either, "--connect address --credential", Ok(true)),
            (Takes::Either, "CONNECT address CREDENTIAL", Ok(true)),
            (Takes::Either, "--connect CREDENTIAL", Ok(true)),
            (Takes::Either, "--connect --credential", Err(Credential(CREDENTIAL))),
            (Takes::Either, "--credential", Err(Credential(CREDENTIAL))),
            (Takes::Either, "CONNECT CREDENTIAL", Err(Credential("QUORATE_CREDENTIAL"))),
            (Takes::Named, "", Err(Unnamed)),
            (Takes::Named, "--driver", Err(Unnamed)),
            (Takes::Named, "CONFIG", Ok(false)),
            (Takes::Named, "CONNECT", Ok(true)),
            (Takes::Directory, "CONNECT CONFIG CREDENTIAL", Ok(false)),
            (Takes::Directory, "--connect", Err(OnlyDirectory(CONNECT))),
            (gateway, "CONNECT CONFIG --config", Ok(true)),
            (gateway, "--connect --data-dir", Err(Unused(DATA_DIR))),
            (Takes::Neither(&[DRIVER]), "CONNECT CONFIG --driver", Ok(false)),
            (Takes::Neither(&[DRIVER]), "--connect", Err(Unused(CONNECT))),
        ] {
            assert_eq!(given(words).select(takes), is_cluster, "{takes:?} with {words}");
        }
    }
}
