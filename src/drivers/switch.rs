//! Converts a data directory from one driver to another.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate_host::{GroupSwitched, MakeMachine, SwitchError, SwitchOptions, data_dir_info};
use quorate_replicator::{Capabilities, GroupId, NodeId, OpenError, ReadError, StateMachine};
use quorate_shard::Shards;
use quorate_shard::kv::Namespace;

use super::entry::Entry;
use super::{Drivers, or_built_in};
use crate::{Config, NodeError};

/// The result of a driver switch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SwitchReport {
    /// The previous driver.
    pub from: &'static str,
    /// The new driver.
    pub to: &'static str,
    /// The only voting member after the switch.
    pub node: NodeId,
    /// The path of the backup of the original directory.
    pub backup: PathBuf,
    /// The result for each group.
    pub groups: Vec<GroupSwitched>,
    /// Each namespace with its current revision. Empty with a custom state machine.
    pub namespaces: Vec<Namespace>,
}

impl Drivers {
    /// Converts the data directory of a stopped node to the driver `to`.
    ///
    /// All records, revisions and sessions are preserved. The node becomes the only voting member,
    /// and positions start a new epoch. The previous driver is read from the directory, regardless
    /// of `driver.kind`.
    ///
    /// `machine` creates an empty state machine for a group. `None` stands for the built-in store
    /// with the standard services. For further types, services or rules, add them to
    /// [`offline_shards`](crate::builtin::offline_shards).
    ///
    /// The switch first backs up the directory, and compares the converted state with the original
    /// before activating it. The call blocks until the switch is done. If the process is killed,
    /// the directory is either unchanged or fully converted.
    ///
    /// The new driver must implement `EngineDriver::inherit`. The old one must implement
    /// `Engine::knows_all`, unless `options` has [`SwitchOptions::from_this_replica`].
    ///
    /// # Errors
    ///
    /// After an error the directory is unchanged, unless the message says otherwise.
    ///
    /// # Examples
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// use quorate::builtin::{SwitchOptions, drivers};
    /// use quorate::{Config, Node, Stateless};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let config = Config::in_dir(directory.path().join("n1"));
    /// Node::open_with(config.clone(), Stateless).await?.close().await?;
    /// # if cfg!(feature = "raft") {
    /// let options = SwitchOptions::default();
    /// let report = drivers().switch(&config, "raft", &options, Some(&|_| Box::new(Stateless)))?;
    /// assert_eq!((report.from, report.to), ("local", "raft"));
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn switch(
        &self,
        config: &Config,
        to: &str,
        options: &SwitchOptions,
        machine: Option<MakeMachine<'_>>,
    ) -> Result<SwitchReport, NodeError> {
        // `tracked` keeps a handle to the built-in store of each machine that the switch creates.
        let (machine, tracked) = (or_built_in(machine, config), TrackedMachines::default());
        self.run(config, to, options, &|group| tracked.track(group, machine(group)), &tracked)
    }

    fn members_may_lie(&self, driver: &str) -> bool {
        self.capabilities(driver).is_some_and(Capabilities::members_may_lie)
    }

    /// Checks that the list has `to` and the directory's current driver, and returns the latter.
    fn check_switch(
        &self,
        config: &Config,
        to: &str,
        options: &SwitchOptions,
    ) -> Result<&dyn Entry, NodeError> {
        let registry = self.checked_registry(config)?;
        let refused = |problem: String| NodeError::Open(OpenError::Config { problem });
        registry.check(to).map_err(|error| refused(error.to_string()))?;
        let directory = config.node.data_dir.display().to_string();
        let Some(info) = data_dir_info(&config.node.data_dir)? else {
            let problem = "it is not set up, so there is no data to convert; check the path".into();
            return Err(OpenError::Directory { directory, problem }.into());
        };
        registry
            .check(&info.driver)
            .map_err(|error| refused(format!("the data directory {directory} has an {error}")))?;
        if info.driver == to && !options.allow_same_driver {
            return Err(SwitchError::Same { directory, driver: info.driver }.into());
        }
        self.check_take_over(to)?;
        if info.added_groups > 0 && self.members_may_lie(to) {
            return Err(refused(format!(
                "the data directory {directory} has added groups, which driver {to} does not \
                 support; export the data, and import it into a new cluster"
            )));
        }
        Ok(self.entry(&info.driver))
    }

    /// Moves the directory to another driver, and checks that the namespaces are unchanged.
    ///
    /// `tracked` has the machines that `machine` creates, unless they are custom ones.
    fn run(
        &self,
        config: &Config,
        to: &str,
        options: &SwitchOptions,
        machine: MakeMachine<'_>,
        tracked: &TrackedMachines,
    ) -> Result<SwitchReport, NodeError> {
        let from = self.check_switch(config, to, options)?;
        let pending = from.leave(config, machine, options)?;
        if self.members_may_lie(to)
            && !options.allow_same_driver
            && tracked.has_rules_without_keys()
        {
            let problem = format!(
                "the data has access rules without signing keys, so no client could write under \
                 driver {to}; run `quorate access disable` first, and create the rules again \
                 after the switch"
            );
            return Err(OpenError::Config { problem }.into());
        }
        let namespaces = tracked.take_namespaces()?;
        let agrees = || compare(&namespaces, &tracked.take_namespaces()?);
        let done = self.entry(to).take_over(config, machine, pending, &agrees)?;
        let quorate_host::SwitchReport { from, to, node, backup, groups, .. } = done;
        Ok(SwitchReport { from, to, node, backup, groups, namespaces })
    }
}

/// Compares the namespaces that the old driver left with those that the new driver found.
fn compare(left: &[Namespace], found: &[Namespace]) -> Result<(), SwitchError> {
    if left == found {
        return Ok(());
    }
    let (left, found) = match left.iter().zip(found).find(|(left, found)| left != found) {
        Some((left, found)) => (format!("{left:?}"), format!("{found:?}")),
        None => (left.len().to_string(), format!("{} namespaces", found.len())),
    };
    Err(SwitchError::Differs { found, left })
}

/// Keeps a handle to the last built-in store of each group, also if a custom machine wraps it.
#[derive(Default)]
struct TrackedMachines(RefCell<BTreeMap<GroupId, Shards>>);

impl TrackedMachines {
    fn track(&self, group: GroupId, machine: Box<dyn StateMachine>) -> Box<dyn StateMachine> {
        if let Some(shards) = machine.access_rules().and_then(|it| it.downcast_ref::<Shards>()) {
            self.0.borrow_mut().insert(group, shards.clone());
        }
        machine
    }

    fn has_rules_without_keys(&self) -> bool {
        let machines = self.0.borrow();
        let mut policies = machines.values().flat_map(Shards::policies);
        policies.any(|policy| policy.is_enforced() && !policy.has_keys())
    }

    /// Returns the sorted namespaces of the machines created since the last call, and drops their
    /// handles.
    fn take_namespaces(&self) -> Result<Vec<Namespace>, OpenError> {
        let mut all = Vec::new();
        for shards in self.0.take().into_values() {
            all.extend(
                namespaces(&shards)
                    .map_err(|error| OpenError::Corrupt { problem: error.to_string() })?,
            );
        }
        all.sort_unstable_by(|one, other| one.shard.cmp(&other.shard));
        Ok(all)
    }
}

fn namespaces(shards: &Shards) -> Result<Vec<Namespace>, ReadError> {
    let (kv, mut all) = (shards.kv(), Vec::new());
    for org in kv.orgs(None, usize::MAX) {
        for shard in shards.namespaces(&org, None, usize::MAX) {
            match kv.namespace(&shard) {
                // Each machine has one group, and another one has this namespace.
                Err(ReadError::Moving { .. }) => {}
                namespace => all.extend(namespace?),
            }
        }
    }
    Ok(all)
}
