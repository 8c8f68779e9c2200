//! Describes a new cluster, and creates its directory.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::SystemTime;

use quorate::{Capability, ClusterId, Config, SessionId, Tolerance, builtin};

use super::configs::{NODE_FILE, node_toml};
use super::issuer::{Issuer, create_atomically};
use super::services::Services;
use super::{Cluster, growth};
use crate::exit::Failure;
use crate::machine::Machine;
use crate::nodes::address::NodeAt;
use crate::plug_ins;
use crate::setup::founding::{Founding, GenesisOptions, QUORUM};

/// Describes a new cluster of these nodes, with a random id.
///
/// # Errors
///
/// An id or address appears twice, or the driver does not support this number of nodes.
pub(crate) fn describe(
    nodes: &[NodeAt],
    driver: &str,
    choice: GenesisOptions,
) -> Result<Cluster, Failure> {
    let random = SessionId::random().map_err(Failure::service)?;
    let mut cluster = Cluster {
        id: ClusterId::new(random.bytes()),
        driver: driver.into(),
        founders: Vec::new(),
        groups: 1,
        added_groups: 0,
        nodes: BTreeMap::new(),
        http_hosts: Vec::new(),
        transport: crate::setup::arguments::QUIC.into(),
        from: None,
        needs_switch: false,
        founding: None,
        has_secret: false,
    };
    for node in nodes {
        cluster.add(node)?;
        cluster.founders.push(node.node);
    }
    if driver == QUORUM {
        cluster.founding = Some(found(&cluster, choice)?);
    }
    checked(cluster, nodes)
}

/// Describes a cluster that grows from the single node whose data is in `directory`. That node
/// is the only founder, and the others join later.
///
/// # Errors
///
/// As for [`describe`]; or the directory holds no data, or its node is not in `nodes`.
/// See also [`growth::check`].
pub(crate) fn describe_grown(
    nodes: &[NodeAt],
    driver: &str,
    directory: &Path,
    choice: GenesisOptions,
    machine: &Machine,
) -> Result<Cluster, Failure> {
    let shown = directory.display();
    let dir_info = builtin::data_dir_info(directory).map_err(Failure::data)?;
    let dir_info = dir_info.ok_or_else(|| {
        Failure::data(format!(
            "{shown} holds no data to grow from; check the path, or omit --from to found a \
             new cluster"
        ))
    })?;
    let stated = plug_ins::drivers().capabilities(driver);
    if nodes.len() > 1
        && stated.is_some_and(|it| it.lacking().any(|it| it == Capability::MemberChanges))
    {
        return Err(Failure::usage(format!(
            "driver {driver} does not offer changes of members, so one node cannot grow into a \
             cluster; use --driver raft"
        )));
    }
    if nodes.iter().all(|node| node.node != dir_info.node) {
        return Err(Failure::usage(format!(
            "{shown} belongs to {node}, which is not in --nodes; add it as {node}=HOST:PORT",
            node = dir_info.node
        )));
    }
    let absolute = std::path::absolute(directory).map_err(Failure::data)?;
    let mut cluster = Cluster {
        id: dir_info.cluster,
        driver: driver.into(),
        founders: vec![dir_info.node],
        groups: dir_info.groups,
        added_groups: dir_info.added_groups,
        nodes: BTreeMap::new(),
        http_hosts: Vec::new(),
        transport: crate::setup::arguments::QUIC.into(),
        from: Some((dir_info.node, absolute)),
        needs_switch: dir_info.driver != driver,
        founding: None,
        has_secret: false,
    };
    for node in nodes {
        cluster.add(node)?;
    }
    growth::check(directory, &dir_info, nodes, driver, machine)?;
    if driver == QUORUM {
        cluster.founding = Some(found(&cluster, choice)?);
    }
    checked(cluster, nodes)
}

fn found(cluster: &Cluster, choice: GenesisOptions) -> Result<Founding, Failure> {
    Founding::new(cluster.id, cluster.nodes.keys().copied(), &cluster.founders, choice)
}

fn checked(cluster: Cluster, nodes: &[NodeAt]) -> Result<Cluster, Failure> {
    let driver = &cluster.driver;
    if plug_ins::tolerance(driver) == Some(Tolerance::SingleNode) && nodes.len() > 1 {
        return Err(Failure::usage(format!(
            "driver {driver} supports only one node; use --driver raft for several"
        )));
    }
    if let Some(first) = nodes.first() {
        // Report configuration errors now, and not at the node's first start.
        let config = Config::builder().text(NODE_FILE, node_toml(&cluster, first, None)).build();
        let checked = config.and_then(|config| plug_ins::builder(&config).check());
        checked.map_err(|error| Failure::usage(format!("--driver {driver}: {error}")))?;
    }
    Ok(cluster)
}

/// Creates the cluster directory with all its files. With a secret, `shared` has the
/// settings of the nodes, and the end of their permit.
///
/// # Errors
///
/// The directory is not empty, or cannot be written.
pub(crate) fn create(
    cluster: &Cluster,
    directory: &Path,
    clients: &[String],
    days: u32,
    shared: Option<(Services, Option<SystemTime>)>,
) -> Result<(), Failure> {
    if fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::usage(format!(
            "{} is not empty, and may hold the only key of a cluster; name another directory \
             with --out",
            directory.display()
        )));
    }
    create_atomically(directory, |directory| {
        let issuer = Issuer::create(cluster, directory)?;
        cluster.write(directory)?;
        if let Some(founding) = &cluster.founding {
            founding.write_genesis(directory)?;
            for card in &founding.cards {
                issuer.bundle(card, &founding.genesis, days)?.write(directory)?;
            }
        }
        if let Some((services, found_until)) = shared {
            issuer.new_secret(directory, found_until)?;
            services.write(&directory.join(super::SHARED_DIRECTORY))?;
        }
        for (node, address) in cluster.nodes.iter().filter(|_| cluster.has_node_directories()) {
            let node = NodeAt { node: *node, address: address.clone() };
            issuer.node(&directory.join(node.node.to_string()), &node, days)?;
        }
        for client in clients {
            issuer.client(&directory.join(client), client, days)?;
        }
        Ok(())
    })
}
