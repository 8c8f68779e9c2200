//! The state machine of this program, for its node and for the commands that read stored data.

use std::fmt;
use std::sync::Arc;

use quorate::config::Durability;
use quorate::shard::ShardsBuilder;
use quorate::{Config, GroupId, StateMachine, Stateless, builtin};

/// Creates empty state machines.
#[derive(Clone)]
pub(crate) enum Machine {
    /// The standard services, and what the function adds to them.
    Shards(Arc<dyn Fn(ShardsBuilder) -> ShardsBuilder + Send + Sync>),
    /// A low-level machine, without keys, locks and events.
    Custom(Arc<dyn Fn() -> Box<dyn StateMachine> + Send + Sync>),
}

impl Machine {
    /// Returns whether this is a custom machine with access rules and types: a database, or a
    /// wrapper of the built-in store.
    pub(crate) fn has_guards(&self) -> bool {
        let Self::Custom(create) = self else { return false };
        let mut machine = create();
        machine.own_disk().is_some() || machine.access_rules().is_some()
    }

    /// Returns the state machine with which to open data that the machine called `name` has
    /// written.
    ///
    /// That is normally `self`. But a program with the built-in store (`Shards`) switches to
    /// `Stateless` if that wrote the data. `Stateless` is a machine without state, which only keeps
    /// writes for subscribers.
    pub(crate) fn for_data_of(&self, name: &str) -> Self {
        match self {
            Self::Shards(_) if name == Stateless.name() => {
                Self::Custom(Arc::new(|| Box::new(Stateless)))
            }
            _ => self.clone(),
        }
    }

    /// Returns the state machine that can read the data directory of `config`, which records the
    /// name of the machine that wrote it. Errors are ignored here, because opening the directory
    /// reports them.
    pub(crate) fn for_directory(&self, config: &Config) -> Self {
        match builtin::data_dir_info(&config.node.data_dir) {
            Ok(Some(info)) if config.node.durability == Durability::Disk => {
                self.for_data_of(&info.machine)
            }
            _ => self.clone(),
        }
    }

    /// Returns a factory that creates an empty state machine for each group. Commands use them to
    /// inspect the data directory of `config` while its node is stopped.
    pub(crate) fn offline(
        &self,
        config: &Config,
    ) -> impl Fn(GroupId) -> Box<dyn StateMachine> + Send + Sync + use<> {
        let (machine, config) = (self.for_directory(config), config.clone());
        move |group| match &machine {
            // The built-in store with the application's extensions. `build` also returns a handle
            // for reads, which is not needed here.
            Self::Shards(extend) => Box::new(extend(builtin::offline_shards(&config)).build().0),
            Self::Custom(create) => of_group(create(), group),
        }
    }
}

/// Returns the machine of `group` as a running node gets it, because a machine may remember its
/// group.
fn of_group(mut first: Box<dyn StateMachine>, group: GroupId) -> Box<dyn StateMachine> {
    let siblings = (1..=group.number()).map_while(|number| first.sibling(GroupId::new(number)));
    siblings.last().unwrap_or(first)
}

impl Default for Machine {
    fn default() -> Self {
        Self::Shards(Arc::new(|shards| shards))
    }
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Shards(_) => "Shards",
            Self::Custom(_) => "Custom",
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate::plugin::DatabaseHooks;
    use quorate::{Batch, CheckpointPairs, CheckpointReader, Outcomes, RestoreError};
    use quorate_conformance::database::Redb;

    use super::*;

    #[derive(Debug)]
    struct Named(GroupId, Box<dyn StateMachine>);

    impl StateMachine for Named {
        fn apply(&mut self, _: &Batch<'_>, _: &mut Outcomes) {}

        fn begin_checkpoint(&mut self) -> CheckpointPairs {
            Box::new(std::iter::empty())
        }

        fn restore(&mut self, _: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
            Ok(())
        }

        fn name(&self) -> String {
            self.0.to_string()
        }

        fn sibling(&mut self, group: GroupId) -> Option<Box<dyn StateMachine>> {
            Some(Box::new(Self(group, self.1.sibling(group)?)))
        }

        fn own_disk(&mut self) -> Option<DatabaseHooks<'_>> {
            self.1.own_disk()
        }
    }

    #[test]
    fn offline_machine_knows_its_group() {
        let database = || Box::new(quorate::database::Machine::new(Redb::open));
        let machine =
            Machine::Custom(Arc::new(move || Box::new(Named(GroupId::new(0), database()))));
        let create = machine.offline(&Config::in_memory());
        assert_eq!([2, 0].map(|number| create(GroupId::new(number)).name()), ["g2", "g0"]);
        assert!(create(GroupId::new(2)).own_disk().is_some());
    }
}
