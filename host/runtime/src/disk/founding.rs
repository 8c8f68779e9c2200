//! Keeps a node that has lost its data from creating a second cluster.
//!
//! An empty data directory looks the same on a new node as on one that has lost its disk. So a
//! *founder*, a node configured to create the cluster, may need a *permit* to do so, which `quorate
//! init-cluster` gives.

use quorate_driver_api::Founder;
use quorate_host_core::GroupStores;
use quorate_replicator::{Env, NodeId, OpenError};

use crate::HostConfig;

/// Decides whether each group of a starting node may create (*found*) a new cluster. Ask for the
/// groups in ascending order.
pub(crate) struct Founding<'a> {
    /// Checks the permit to found a cluster. `None` if the node needs no permit, or is not a
    /// founder.
    founder: Option<&'a Founder>,
    node: NodeId,
    /// Whether the configuration names no other founder.
    is_lone_founder: bool,
    /// The id of the data directory.
    directory: [u8; 16],
    /// Whether this start has been allowed to create the cluster.
    is_cluster_new: bool,
    /// The status message that explains why the node has not founded a cluster, and waits to be
    /// added to one.
    pub(crate) refusal: Option<String>,
}

impl<'a> Founding<'a> {
    /// Prepares the decisions for a node whose data directory has the id `directory`.
    pub(crate) fn new(config: &'a HostConfig, env: &Env, directory: [u8; 16]) -> Self {
        Self {
            founder: config.founder.as_ref().filter(|_| env.members.contains(&env.node)),
            node: env.node,
            is_lone_founder: env.members.iter().all(|member| *member == env.node),
            directory,
            is_cluster_new: false,
            refusal: None,
        }
    }

    /// Returns whether one of the cluster's original (*home*) groups may open with the configured
    /// founders as its members. A group with `stored` data always may.
    ///
    /// For an empty group, that would create a new cluster, although the node may only have lost
    /// its disk. So `founder`, if set, checks the *permit*: an expiring permission to create the
    /// cluster, which `quorate init-cluster` writes.
    pub(crate) fn allows_home(&mut self, stored: &GroupStores) -> Result<bool, OpenError> {
        let Some(founder) = self.founder else { return Ok(true) };
        let founds = match self.is_lone_founder {
            true => founder.founds_with(&self.directory),
            false => founder.founds_with_others(),
        };
        // A group with data needs no permit. The call above still matters for a sole founder: it
        // uses the permit up, so that an empty directory cannot later create a second cluster with
        // it. An error from that call can be ignored here: if the permit files are unusable, no
        // other directory can use the permit either.
        if !is_empty(stored) {
            return Ok(true);
        }
        self.is_cluster_new = founds.map_err(|it| OpenError::Config { problem: it.to_string() })?;
        if !self.is_cluster_new {
            self.refuse(founder.missing_permission().as_deref().unwrap_or(
                "another data directory has founded it; for a new cluster, run `quorate \
                 init-cluster` again",
            ));
        }
        Ok(self.is_cluster_new)
    }

    /// Returns whether a group that was added to the cluster later may open with the configured
    /// founders as its members. [`allows_home`](Self::allows_home) decides that for the original
    /// groups.
    ///
    /// It normally may, unless this node was refused an earlier group. The exception is a node
    /// whose configuration lists only itself as founder, although others have joined since
    /// (`is_alone` is false). It would create the new group without those members.
    pub(crate) fn allows_added(&mut self, stored: &GroupStores, is_alone: bool) -> bool {
        if self.founder.is_none() || !is_empty(stored) {
            return true;
        }
        if self.is_lone_founder && !self.is_cluster_new && !is_alone {
            self.refuse("others have joined; to add a group, list all voters in node.founders");
        }
        self.refusal.is_none()
    }

    /// Records the status message that says why this node creates no cluster. The first cause wins.
    fn refuse(&mut self, cause: &str) {
        let node = self.node;
        self.refusal.get_or_insert_with(|| {
            format!(
                "{node} has no data, and waits to be added: mount its disk, or list the members as \
                 its peers, and run `quorate member remove {node}` and `quorate member add \
                 {node}=HOST:PORT`. It does not found the cluster, because {cause}"
            )
        });
    }
}

/// Returns whether a group has stored nothing: no consensus state, log entry or checkpoint.
fn is_empty(stored: &GroupStores) -> bool {
    let log = &stored.recovered;
    log.state.is_none() && log.entries.is_empty() && stored.checkpoints.latest().is_none()
}
