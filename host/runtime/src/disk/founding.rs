//! Keeps an empty group from founding a second cluster.

use quorate_driver_api::Founder;
use quorate_host_core::GroupStores;
use quorate_replicator::{Env, NodeId, OpenError};

use crate::HostConfig;

/// Decides for each group of a starting node, in their order, whether it may found a cluster.
pub(crate) struct Founding<'a> {
    /// `None` if the node needs no permit, or is no founder.
    founder: Option<&'a Founder>,
    node: NodeId,
    is_lone_founder: bool,
    /// The id of the data directory.
    directory: [u8; 16],
    is_cluster_new: bool,
    /// Why the first refused group waits to be added.
    pub(crate) refusal: Option<String>,
}

impl<'a> Founding<'a> {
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

    /// Returns whether a home group with this `stored` data opens with the configured founders.
    pub(crate) fn allows_home(&mut self, stored: &GroupStores) -> Result<bool, OpenError> {
        let Some(founder) = self.founder else { return Ok(true) };
        let founds = match self.is_lone_founder {
            true => founder.founds_with(&self.directory),
            false => founder.founds_with_others(),
        };
        // Restored or copied data has now used up the permit, too. If the files are unusable, they
        // let no other directory found either.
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

    /// Like [`allows_home`](Self::allows_home), for an added group. A member needs no permit for
    /// that, but founds it alone only if it `is_alone` in the first group.
    pub(crate) fn allows_added(&mut self, stored: &GroupStores, is_alone: bool) -> bool {
        if self.founder.is_none() || !is_empty(stored) {
            return true;
        }
        if self.is_lone_founder && !self.is_cluster_new && !is_alone {
            self.refuse("others have joined; to add a group, list all voters in node.founders");
        }
        self.refusal.is_none()
    }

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

fn is_empty(stored: &GroupStores) -> bool {
    let log = &stored.recovered;
    log.state.is_none() && log.entries.is_empty() && stored.checkpoints.latest().is_none()
}
