//! Carries the changes of a checkpoint that is not stored over to the next one. Checkpoints are
//! incremental, so the next one would otherwise lack them.

use std::collections::BTreeMap;

use quorate_replicator::Bytes;
use quorate_storage::CheckpointWrite;

/// The last change of each key: one map for the state machine, and one for the host.
#[derive(Debug, Default)]
pub(crate) struct Carried([BTreeMap<Bytes, Option<Bytes>>; 2]);

impl Carried {
    pub(crate) fn add(&mut self, write: CheckpointWrite) {
        self.0[0].extend(write.machine_pairs);
        self.0[1].extend(write.host_pairs);
    }

    /// Puts the changes before those of `write`. The last change of a key wins.
    pub(crate) fn precede(self, write: &mut CheckpointWrite) {
        let [machine, host] = self.0;
        write.machine_pairs.splice(..0, machine);
        write.host_pairs.splice(..0, host);
    }
}
