//! Describes a new cluster, and creates its directory.

use std::path::Path;
use std::time::SystemTime;

use quorate::plugin::{Capability, Tolerance};
use quorate::setup::files::{NODE_FILE, check_empty};
use quorate::setup::{Cluster, GenesisOptions};
use quorate::{Config, builtin};

use super::growth;
use super::issuer::{Issuer, create_atomically};
use super::services::Services;
use crate::exit::Failure;
use crate::machine::Machine;
use crate::nodes::address::NodeAt;
use crate::setup::card::Card;
use crate::setup::founding;
use crate::{plug_ins, program};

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
    let mut cluster = Cluster::new(driver)?;
    for NodeAt { node, address } in nodes {
        cluster.add(*node, address.clone())?;
        cluster.founders.push(*node);
    }
    cluster.generate_validators(choice)?;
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
    let mut cluster = Cluster::new(driver)?;
    (cluster.id, cluster.founders) = (dir_info.cluster, vec![dir_info.node]);
    (cluster.groups, cluster.added_groups) = (dir_info.groups, dir_info.added_groups);
    cluster.from = Some((dir_info.node, absolute));
    for NodeAt { node, address } in nodes {
        cluster.add(*node, address.clone())?;
    }
    growth::check(directory, &dir_info, nodes, driver, machine)?;
    cluster.generate_validators(choice)?;
    checked(cluster, nodes)
}

fn checked(cluster: Cluster, nodes: &[NodeAt]) -> Result<Cluster, Failure> {
    let driver = &cluster.driver;
    if plug_ins::tolerance(driver) == Some(Tolerance::SingleNode) && nodes.len() > 1 {
        return Err(Failure::usage(format!(
            "driver {driver} supports only one node; use --driver raft for several"
        )));
    }
    if let Some(NodeAt { node, address }) = nodes.first() {
        // Report configuration errors now, and not at the node's first start.
        let text = cluster.node_toml(*node, address, None, program::name());
        let config = Config::builder().text(NODE_FILE, text).build();
        let checked = config.and_then(|config| plug_ins::builder(&config).check());
        checked.map_err(|error| Failure::usage(format!("--driver {driver}: {error}")))?;
    }
    Ok(cluster)
}

/// Creates the cluster directory with all its files, and a bundle for each of the `cards`. With a
/// secret, `shared` has the settings of the nodes, and the end of their permit.
///
/// # Errors
///
/// The directory is not empty, or cannot be written.
pub(crate) fn create(
    cluster: &Cluster,
    directory: &Path,
    clients: &[String],
    days: u32,
    cards: &[Card],
    shared: Option<(Services, Option<SystemTime>)>,
) -> Result<(), Failure> {
    check_empty(directory)?;
    create_atomically(directory, |directory| {
        cluster.create(directory, clients, days, program::name())?;
        let issuer = Issuer::load(cluster, directory)?;
        if let Some(founding) = &cluster.founding {
            for card in cards {
                issuer.bundle(card, &founding.genesis, days)?.write(directory)?;
            }
        }
        for node in cluster.nodes.keys() {
            founding::write_join(cluster, *node, &directory.join(node.to_string()))?;
        }
        if let Some((services, found_until)) = shared {
            issuer.new_secret(directory, found_until)?;
            services.write(&directory.join(super::SHARED_DIRECTORY))?;
        }
        Ok(())
    })
}
