//! The state machine of this program, for its node and for the commands that read stored data.

use std::fmt;
use std::sync::Arc;

use quorate::shard::ShardsBuilder;
use quorate::{Config, GroupId, StateMachine, builtin};

/// Creates empty state machines.
#[derive(Clone)]
pub(crate) enum Machine {
    /// The standard services, and what the function adds to them.
    Shards(Arc<dyn Fn(ShardsBuilder) -> ShardsBuilder + Send + Sync>),
    /// A low-level machine, without keys, locks and events.
    Custom(Arc<dyn Fn() -> Box<dyn StateMachine> + Send + Sync>),
}

impl Machine {
    pub(crate) fn has_database(&self) -> bool {
        matches!(self, Self::Custom(create) if create().own_disk().is_some())
    }

    /// Returns a factory of machines that inspect the stopped data directory of `config`.
    pub(crate) fn offline(
        &self,
        config: &Config,
    ) -> impl Fn(GroupId) -> Box<dyn StateMachine> + Send + Sync + use<> {
        let (machine, config) = (self.clone(), config.clone());
        move |_| match &machine {
            Self::Shards(extend) => Box::new(extend(builtin::offline_shards(&config)).build().0),
            Self::Custom(create) => create(),
        }
    }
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
