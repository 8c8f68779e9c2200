//! Opens the node that a command works on.

use std::fmt::Debug;
use std::sync::Arc;

use quorate::config::{Durability, NodeConfig};
use quorate::{Config, Node, NodeError, OpenError, builtin};

use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::plug_ins;

/// A node with any state machine.
pub(crate) type AnyNode = Node<dyn Debug + Send + Sync>;

/// An open node, in the variant of the program's [`Machine`].
#[derive(Debug)]
pub(crate) enum Opened {
    Standard(Arc<Node>),
    Custom(Arc<Node<()>>),
}

impl Opened {
    /// Opens the configured node, and waits for as long as `node.open_within` allows.
    pub(crate) async fn new(config: Config, machine: &Machine) -> Result<Self, NodeError> {
        let builder = plug_ins::builder(&config);
        Ok(match machine {
            Machine::Shards(extend) => {
                Self::Standard(Arc::new(builder.shards(extend(builtin::shards())).open().await?))
            }
            Machine::Custom(create) => Self::Custom(Arc::new(builder.open_with(create()).await?)),
        })
    }

    pub(crate) fn any(&self) -> Arc<AnyNode> {
        match self {
            Self::Standard(node) => Arc::<Node>::clone(node),
            Self::Custom(node) => Arc::<Node<()>>::clone(node),
        }
    }

    pub(crate) fn standard(&self) -> &Arc<Node> {
        let Self::Standard(node) = self else { unreachable!("the program has a custom machine") };
        node
    }

    pub(crate) fn custom(&self) -> &Arc<Node<()>> {
        let Self::Custom(node) = self else { unreachable!("the program has the standard machine") };
        node
    }
}

/// Opens the configured node, but reports a missing data directory instead of creating it.
pub(crate) async fn open_existing(config: Config, machine: &Machine) -> Result<Opened, Failure> {
    plug_ins::builder(&config).check().map_err(Failure::usage)?;
    let directory = &config.node.data_dir;
    // An empty directory may be the mount point of a missing disk.
    if config.node.durability == Durability::Disk
        && builtin::data_dir_info(directory).map_err(Failure::data)?.is_none()
    {
        return Err(Failure::data(format!(
            "data directory {} is not set up: it has no MANIFEST; check the path, and that its \
             disk is mounted, or let `quorate import` or `quorate kv put` set it up",
            directory.display()
        )));
    }
    open(config, machine).await
}

/// Opens the configured node, and waits until it serves.
pub(crate) async fn open(mut config: Config, machine: &Machine) -> Result<Opened, Failure> {
    let has_data = config.node.durability == Durability::Disk
        && !matches!(builtin::data_dir_info(&config.node.data_dir), Ok(None));
    if config.cluster.has_secret() && !has_data {
        return Err(Failure::usage(
            "with the cluster's secret, this command would join as a member, and leave a dead one \
             behind; use --connect, or unset QUORATE_SECRET and cluster.secret_file",
        ));
    }
    // A node with corrupt data may join its cluster again as a new member. A short-lived command
    // must not, because that member would be gone as soon as the command exits.
    config.node.rejoin_if_damaged = false;
    // Turn off scheduled backups, the etcd API and the HTTP API. Only `quorate serve` runs them.
    for service in [&mut config.backup.url, &mut config.etcd.listen, &mut config.http.listen] {
        service.clear();
    }
    if config.node.open_within.is_zero() {
        // A command has nothing to do before the node serves.
        config.node.open_within = NodeConfig::default().open_within;
    }
    if config.node.durability == Durability::Memory {
        tracing::warn!("durability is memory: all data is lost when this command exits");
    }
    Opened::new(config, machine).await.map_err(|error| match error {
        NodeError::NotReady { .. } => Failure::service(format!("{error}, or pass --within")),
        error => failure(error),
    })
}

/// Closes the node, whatever the command's result.
pub(crate) async fn close(node: &AnyNode, result: Result<Exit, Failure>) -> Result<Exit, Failure> {
    let closed = node.close().await;
    let exit = result?;
    closed.map_err(Failure::service)?;
    Ok(exit)
}

/// Like [`failure`], for a command that checks whether this program can replay the stored data. A
/// replay error is then the command's finding, and gets exit code 1.
pub(crate) fn finding(error: NodeError) -> Failure {
    let is_finding = matches!(error, NodeError::Open(OpenError::Replay { .. }));
    let Failure { exit, message } = failure(error);
    Failure { exit: if is_finding { Exit::Problems } else { exit }, message }
}

/// Maps a node error to its exit code.
pub(crate) fn failure(error: NodeError) -> Failure {
    let exit = match &error {
        // A transport error means that a configured file or address is unusable.
        NodeError::Config(_)
        | NodeError::Transport { .. }
        | NodeError::Open(OpenError::Config { .. }) => Exit::Usage,
        NodeError::Open(
            OpenError::Directory { .. }
            | OpenError::Corrupt { .. }
            | OpenError::Replay { .. }
            | OpenError::Restore(_),
        ) => Exit::Data,
        _ => Exit::Service,
    };
    Failure { exit, message: error.to_string() }
}
