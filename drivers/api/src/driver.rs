//! The factory that opens an engine on stored data.

use bytes::Bytes;
use quorate_replicator::{Capabilities, GroupId, NodeId};

use crate::Index;
use crate::batch::StateHash;
use crate::engine::Engine;
use crate::output::Output;

/// The stored state and per-run parameters that an engine is opened with.
#[derive(Debug)]
pub struct Opening {
    /// The group.
    pub group: GroupId,
    /// This node.
    pub node: NodeId,
    /// The voting members at the first start. A node that is not listed waits to be added.
    ///
    /// Empty if the group is opened only to hand it over to another driver. The engine then must
    /// not found a new group.
    pub members: Vec<NodeId>,
    /// A random id chosen when the data directory was created. A node that lost its disk comes back
    /// with a different one.
    pub incarnation: [u8; 16],
    /// The seed for all random choices.
    pub seed: u64,
    /// The newest checkpoint, if there is one.
    pub checkpoint: Option<Checkpointed>,
    /// The group's log.
    pub log: crate::Recovered,
}

/// A checkpoint as an engine sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpointed {
    /// The last index in the checkpoint.
    pub index: Index,
    /// The engine's opaque metadata, stored with the checkpoint.
    pub mark: Bytes,
    /// Hash of the history up to `index`.
    pub state: StateHash,
}

/// State left by another driver, from which a single-node group starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inherited {
    /// The group.
    pub group: GroupId,
    /// This node, which becomes the only voting member.
    pub node: NodeId,
    /// The incarnation of the new data directory.
    pub incarnation: [u8; 16],
    /// The last inherited index. The new engine decides from the next index on.
    pub index: Index,
    /// Hash of the history up to `index`.
    pub state: StateHash,
}

/// The initial stored data of an engine that [inherits](Inherited) another driver's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Founding {
    /// The engine's opaque metadata, stored with the checkpoint at the inherited index.
    pub mark: Bytes,
    /// The [`Record::State`](crate::Record::State) for the new log, which begins after the
    /// inherited index.
    pub state: Option<Bytes>,
}

/// A named, configurable factory for an [`Engine`]. Each driver crate exports one.
pub trait EngineDriver: Send + Sync + 'static {
    /// The name that selects this driver.
    const NAME: &'static str;

    /// The faults that the driver tolerates and the features that it offers. A driver that wraps
    /// another must forward this constant.
    const CAPABILITIES: Capabilities;

    /// The driver's settings in `[driver.NAME]`.
    type Config: serde::de::DeserializeOwned + Default + Clone + Send + Sync + 'static;

    /// Validates a configuration before anything is opened.
    ///
    /// # Errors
    ///
    /// Returns a message that describes the problem and the valid values.
    fn check(&self, config: &Self::Config) -> Result<(), String> {
        let _ = config;
        Ok(())
    }

    /// Opens an engine on stored data.
    ///
    /// The engine writes its initial output to `out`, such as the redelivery of batches decided
    /// after the checkpoint (R7).
    ///
    /// # Errors
    ///
    /// The stored data does not belong to this driver, or the configuration is invalid. The message
    /// describes the problem and how to fix it.
    fn open(
        &self,
        config: &Self::Config,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String>;

    /// Marks every entry in this replica's log as decided, for an operator who has no other replica
    /// left.
    ///
    /// The log contains every frame that this node acknowledged, but may also contain frames that
    /// were never decided. The host calls this before [`open`](Self::open), which delivers the
    /// entries. A driver without undecided entries changes nothing. `node` is the local node.
    ///
    /// # Errors
    ///
    /// The stored data does not belong to this driver.
    fn take_for_decided(&self, node: NodeId, log: &mut crate::Recovered) -> Result<(), String> {
        let _ = (node, log);
        Ok(())
    }

    /// Founds a single-node group on the state left by another driver.
    ///
    /// The host stores the result and passes it to [`open`](Self::open), with an empty log that
    /// starts after the inherited index.
    ///
    /// # Errors
    ///
    /// The driver cannot or will not start from another driver's state. The message says why, and
    /// what to do.
    fn inherit(&self, config: &Self::Config, inherited: &Inherited) -> Result<Founding, String> {
        let _ = (config, inherited);
        Err(format!("`{}` does not take over data from another driver", Self::NAME))
    }
}
