//! Creates a cluster from a program.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quorate_client::ClientConfig;
use quorate_replicator::{Error, ErrorKind, NodeId, Tolerance};

use crate::setup::files::{self, CLIENT_FILE, CLUSTER_FILE, NODE_FILE};
use crate::setup::{Address, Cluster, GenesisOptions, SetupError};
use crate::{Config, builtin};

/// The name of the client, and of its directory.
const CLIENT: &str = Cluster::FIRST_CLIENT;

/// The folder in which the files are made, and its name once it has all of them. After a crash, the
/// next call discards the first, and finishes moving the files out of the second.
const DRAFT: &str = ".draft";
const COMPLETE_DRAFT: &str = ".complete-draft";

/// The configurations that [`found_cluster`] returns. A program may change them before use.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FoundedCluster {
    /// One for each address, in the same order. The nodes have the ids 1, 2, 3 and so on.
    pub nodes: Vec<Config>,
    /// For [`Client::connect`](crate::Client::connect).
    pub client: ClientConfig,
}

/// Creates the certificates, keys and configurations of a cluster whose nodes talk over QUIC.
///
/// `driver` is a value of `driver.kind`, and each address is the `HOST:PORT` of one node. For port
/// 0, the first call chooses a port that is free on this machine. A later call with the same
/// arguments returns the same cluster, so each process of a cluster on one machine can make it,
/// also at the same time. To survive the loss of a node, `raft` needs three addresses, and `quorum`
/// four.
///
/// The files are those of `quorate init-cluster`: `n1/node.toml`, `client/client.toml` and so on.
/// A node stores its data in its folder. For several machines, call this once, copy one node's
/// folder to each, and read its file with [`Config::builder`]. The TLS certificates last for a
/// year; `quorate certs renew` renews them. Until the first access rule, only the returned client
/// has rights.
///
/// **One party then holds all keys.** Anyone who can read `directory` can act as any node or
/// client. Under `quorum`, validators that do not trust each other must instead make their own
/// keys, as `docs/consortium.md` describes.
///
/// ```
/// # #[cfg(not(feature = "raft"))] fn main() {}
/// # #[cfg(feature = "raft")]
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate::Error> {
/// use quorate::kv::PutOptions;
/// use quorate::{Client, Node, ShardKey, found_cluster};
///
/// # let directory = tempfile::tempdir()?;
/// let cluster = found_cluster(&directory, "raft", &["127.0.0.1:0"; 3])?;
/// // At the first start, each node waits for all others.
/// let open = |at: usize| Node::open(cluster.nodes[at].clone());
/// let nodes = <[Node; 3]>::from(tokio::try_join!(open(0), open(1), open(2))?);
/// nodes.iter().try_for_each(Node::serve_clients)?;
///
/// let client = Client::connect(cluster.client).await?;
/// let tasks = ShardKey::new("acme", "tasks")?;
/// client.kv().put(&tasks, b"7", b"ship it", PutOptions::default()).await?;
/// # client.close().await;
/// # for node in nodes { node.close().await?; }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// - [`ErrorKind::Conflict`] if the directory has another cluster, or other files.
/// - [`ErrorKind::Invalid`] if an address is wrong, or this build lacks the driver.
/// - The kind of the I/O error if a file cannot be read or written.
pub fn found_cluster(
    directory: impl AsRef<Path>,
    driver: &str,
    addresses: &[impl AsRef<str>],
) -> Result<FoundedCluster, Error> {
    found(directory.as_ref(), driver, &Vec::from_iter(addresses.iter().map(AsRef::as_ref)))
}

fn found(directory: &Path, driver: &str, addresses: &[&str]) -> Result<FoundedCluster, Error> {
    check_driver(driver, addresses.len())?;
    let failed = |error: io::Error| SetupError::File(directory.into(), error.into());
    fs::create_dir_all(directory).map_err(failed)?;
    let _lock = files::lock(directory);
    let (draft, complete) = (directory.join(DRAFT), directory.join(COMPLETE_DRAFT));
    let exists = |path: &Path| path.try_exists().map_err(failed);
    if !exists(&directory.join(CLUSTER_FILE))? && !exists(&complete)? {
        if exists(&draft)? {
            fs::remove_dir_all(&draft).map_err(failed)?;
        }
        files::check_empty(directory)?;
        let cluster = describe(driver, addresses)?;
        fs::create_dir(&draft).map_err(failed)?;
        cluster.create(&draft, &[CLIENT.into()], Cluster::CERTIFICATE_DAYS, "quorate")?;
        fs::rename(&draft, &complete).map_err(failed)?;
    }
    if exists(&complete)? {
        move_entries(&complete, directory).map_err(failed)?;
    }
    let cluster = Cluster::load(directory)?;
    check_same(&cluster, directory, driver, addresses)?;
    let read = |node: &NodeId| {
        Config::builder().file(directory.join(node.to_string()).join(NODE_FILE))?.build()
    };
    Ok(FoundedCluster {
        nodes: cluster.founders.iter().map(read).collect::<Result<_, _>>()?,
        client: ClientConfig::from_file(directory.join(CLIENT).join(CLIENT_FILE))?,
    })
}

/// Why the arguments describe no cluster, or another one than the directory has.
#[derive(Debug, thiserror::Error)]
enum ArgumentError {
    #[error("a cluster needs the address of at least one node")]
    NoAddress,
    #[error("driver {0} supports only one node; use driver raft for several")]
    SingleNode(String),
    #[error(
        "{} already has a cluster of driver {driver}, founded at {addresses:?}; pass these, or \
         name another directory",
        .directory.display()
    )]
    OtherCluster { directory: PathBuf, driver: String, addresses: Vec<String> },
}

fn check_driver(driver: &str, nodes: usize) -> Result<(), Error> {
    let mut config = Config::default();
    config.driver.kind = driver.into();
    crate::NodeBuilder::new(config.clone()).check()?;
    let tolerance = builtin::drivers().capabilities(driver).map(|it| it.tolerance());
    let error = match nodes {
        0 => ArgumentError::NoAddress,
        2.. if tolerance == Some(Tolerance::SingleNode) => ArgumentError::SingleNode(driver.into()),
        _ => return Ok(()),
    };
    Err(Error::new(ErrorKind::Invalid, error))
}

fn describe(driver: &str, addresses: &[&str]) -> Result<Cluster, SetupError> {
    let mut cluster = Cluster::new(driver)?;
    for (node, address) in (1..).map(NodeId::new).zip(Address::choose_ports(addresses)?) {
        cluster.add(node, address)?;
        cluster.founders.push(node);
    }
    cluster
        .generate_validators(GenesisOptions::new(Config::default().limits.log_time_drift_max))?;
    Ok(cluster)
}

/// Compares only the founders, so that a program keeps working after `quorate init-node`.
fn check_same(
    cluster: &Cluster,
    directory: &Path,
    driver: &str,
    addresses: &[&str],
) -> Result<(), Error> {
    let stored = Vec::from_iter(cluster.founders.iter().filter_map(|it| cluster.nodes.get(it)));
    if cluster.driver == driver
        && stored.len() == addresses.len()
        && stored.iter().zip(addresses).all(|(stored, given)| stored.matches(given))
    {
        return Ok(());
    }
    let error = ArgumentError::OtherCluster {
        directory: directory.into(),
        driver: cluster.driver.clone(),
        addresses: stored.iter().map(ToString::to_string).collect(),
    };
    Err(Error::new(ErrorKind::Conflict, error))
}

/// Moves all entries of `from` up into `to`, and removes `from`.
fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    let sync = || quorate_storage::files::flush(&File::open(to)?);
    sync()?;
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        fs::rename(entry.path(), to.join(entry.file_name()))?;
    }
    sync()?;
    fs::remove_dir(from)
}
