//! The link from an item of the state to its entry in the journal.

/// An item's location in the journal, and whether a checkpoint contains the item.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    pub(crate) slot: u32,
    pub(crate) generation: u32,
}

impl Mark {
    /// In no journal and in no checkpoint.
    pub(crate) const NEW: Self = Self { slot: 0, generation: 0 };
    /// In the checkpoint that was restored.
    pub(crate) const RESTORED: Self = Self { slot: 0, generation: 1 };

    /// Returns whether an earlier journal, and therefore the checkpoint, contains the item.
    pub(crate) fn in_checkpoint(self) -> bool {
        self.generation != Self::NEW.generation
    }
}
