//! Builds a machine from its extensions, rules and limits.

use std::sync::Arc;

use crate::access::{AccessState, Verifier};
use crate::cold::cooling::Cooling;
use crate::extension::extensions::Extensions;
use crate::extension::rules::{RuleBook, Rules};
use crate::group::state_limit::LimitExtension;
use crate::kv::KvExtension;
use crate::state::Replicated;
use crate::state::extension::TypesExtension;
use crate::store::changes::history_budget::HistoryBudget;
use crate::store::changes::retention::Retention;
use crate::store::core::Core;
use crate::store::jumps::JumpClock;
use crate::{ColdFile, ColdLimits, Extension, Limits, ShardMachine, Shards};

/// A builder for a shard state machine.
#[derive(Debug)]
pub struct ShardsBuilder {
    extensions: Vec<Arc<dyn Extension>>,
    rules: RuleBook,
    types: TypesExtension,
    pub(crate) database: Option<&'static str>,
    limits: Limits,
    history_bytes: u64,
    cold: Option<(Box<dyn ColdFile>, ColdLimits)>,
    verifier: Option<Verifier>,
    jump_clock: Arc<JumpClock>,
}

impl Shards {
    /// Returns a builder for a machine that includes the [KV](crate::kv).
    pub fn builder() -> ShardsBuilder {
        ShardsBuilder {
            extensions: vec![Arc::new(KvExtension), Arc::new(LimitExtension)],
            rules: RuleBook::default(),
            types: TypesExtension::default(),
            database: None,
            limits: Limits::default(),
            history_bytes: 0,
            cold: None,
            verifier: None,
            jump_clock: Arc::default(),
        }
    }
}

impl ShardsBuilder {
    /// Registers a [replicated type](crate::state).
    ///
    /// # Panics
    ///
    /// If its name is invalid or taken, its version is 0, or it exceeds the
    /// [limits](crate::limits::TYPES_MAX).
    #[must_use]
    pub fn register<T: Replicated>(mut self) -> Self {
        self.types.0.add::<T>();
        self
    }

    /// Plugs in a service.
    #[must_use]
    pub fn extension(mut self, extension: impl Extension) -> Self {
        self.extensions.push(Arc::new(extension));
        self
    }

    /// Registers rules under a version, which [`Kv::set_rules`](crate::Kv::set_rules) can activate
    /// in a namespace.
    ///
    /// # Panics
    ///
    /// If the version is 0 or already registered.
    #[must_use]
    pub fn rules(mut self, version: u32, rules: impl Rules) -> Self {
        self.rules.add(version, rules);
        self
    }

    /// Sets the limits. Every node of the group must use the same limits at every start.
    #[must_use]
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Changes one of the limits: `.limit(|limits| limits.changes_max = 64)`.
    #[must_use]
    pub fn limit(mut self, change: impl FnOnce(&mut Limits)) -> Self {
        change(&mut self.limits);
        self
    }

    /// Sets how many bytes of changes each group keeps in memory, beyond the replicated
    /// [change lists](Limits::changes_max). Defaults to none. All groups together keep at most
    /// four times as much.
    ///
    /// This history belongs to one node, and starts over when the node restores a checkpoint. Nodes
    /// may therefore use different values. `NodeBuilder` sets it to `retain.history_bytes`.
    #[must_use]
    pub fn history_bytes(mut self, bytes: u64) -> Self {
        self.history_bytes = bytes;
        self
    }

    /// Lets namespaces rest in `file` instead of memory. By default all stay in memory.
    ///
    /// A restore and [`Shards::cool`] move namespaces to the file, and their next use loads them.
    /// This changes no reply, hash or checkpoint, so nodes may differ. `NodeBuilder` calls both
    /// methods if `cold.enabled` is set.
    #[must_use]
    pub fn cold(mut self, file: impl ColdFile, limits: ColdLimits) -> Self {
        self.cold = Some((Box::new(file), limits));
        self
    }

    /// Sets the function that verifies the signatures of [principals](crate::access). Without one,
    /// the machine refuses a policy that has keys. `NodeBuilder` sets it in builds with `quorum`.
    #[must_use]
    pub fn verifier(mut self, verifier: Verifier) -> Self {
        self.verifier = Some(verifier);
        self
    }

    /// Sets the clock by which revisions jump in a restore or a recovery.
    #[doc(hidden)]
    #[must_use]
    pub fn jump_clock(mut self, clock: Arc<JumpClock>) -> Self {
        self.jump_clock = clock;
        self
    }

    /// Returns the machine to pass to a driver, and a handle for reading its shards.
    ///
    /// # Panics
    ///
    /// If two extensions share a kind or a table, or an extension has no kinds or uses a reserved
    /// number.
    pub fn build(mut self) -> (ShardMachine, Shards) {
        self.extensions.push(Arc::new(self.rules.clone()));
        let mut extensions = Extensions::new(self.extensions, self.rules);
        let types = Arc::new(self.types);
        extensions.add_types(Arc::clone(&types) as _);
        (extensions.database, extensions.jump_clock) = (self.database, self.jump_clock);
        let extensions = Arc::new(extensions);
        let cooling =
            self.cold.map(|(file, limits)| Cooling::new(file, limits, Arc::clone(&extensions)));
        let shards = Shards::new(Arc::clone(&extensions), types, cooling);
        let mut core = Core::new(self.limits);
        core.retention = Retention::new(HistoryBudget::new(self.history_bytes));
        let access = AccessState::new(self.verifier);
        (ShardMachine::new(shards.clone(), core, access, extensions), shards)
    }
}
