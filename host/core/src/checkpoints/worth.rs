//! Decides whether a timed checkpoint is worth its cost.
//!
//! A few scattered writes touch most pages of the file, so a checkpoint can cost as much as the
//! whole state. The rules use replicated numbers, so nodes leave out the same checkpoints.

/// A small write replaces a page of the file and some of its parents, which is about this many
/// times its weight.
const COST_PER_WEIGHT: u64 = 32;

#[derive(Debug)]
pub(super) struct Worth {
    /// Each timed checkpoint of a state up to this size is worth it.
    small_bytes: u64,
    /// The size of the state at the last checkpoint, and now.
    stored_bytes: u64,
    state_bytes: u64,
    is_earned: bool,
    /// Whether checkpoints are never deferred for their cost. A group that keeps frames sets this,
    /// because those frames fill memory until the next checkpoint.
    pub(super) ignores_cost: bool,
}

impl Worth {
    /// Creates the tracker that decides whether to defer a periodic checkpoint, which is costly for
    /// a large state with few changes.
    ///
    /// A state of at most `small_bytes` is never deferred. `state_bytes` is the current size of the
    /// state, which also counts as its size at the last checkpoint.
    pub(super) const fn new(small_bytes: u64, state_bytes: u64) -> Self {
        Self {
            small_bytes,
            stored_bytes: state_bytes,
            state_bytes,
            is_earned: false,
            ignores_cost: false,
        }
    }

    /// Records a batch, which has advanced the weight of the log.
    #[inline]
    pub(super) const fn applied(&mut self, [from, to]: [u64; 2], state_bytes: u64) {
        self.state_bytes = state_bytes;
        // The weight has crossed a multiple of the first power of two above the size of the state.
        self.is_earned |= (from ^ to).leading_zeros() < state_bytes.leading_zeros();
    }

    pub(super) const fn state_bytes(&self) -> u64 {
        self.state_bytes
    }

    /// Returns the size of the state when the last checkpoint began.
    pub(super) const fn checkpoint_state_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// Returns about how much a checkpoint writes after log of this `weight`.
    #[inline]
    pub(super) fn cost(&self, weight: u64) -> u64 {
        if self.ignores_cost {
            return 0;
        }
        let scattered = weight.saturating_mul(COST_PER_WEIGHT);
        // A state machine that does not report its size has the size 0.
        if self.state_bytes == 0 { scattered } else { scattered.min(self.state_bytes) }
    }

    /// Makes the next timed checkpoint worth it.
    pub(super) const fn earn(&mut self) {
        self.is_earned = true;
    }

    pub(super) const fn on_checkpoint(&mut self) {
        (self.stored_bytes, self.is_earned) = (self.state_bytes, false);
    }

    #[inline]
    pub(super) const fn holds(&self) -> bool {
        let (stored, state) = (self.stored_bytes, self.state_bytes);
        state <= self.small_bytes || self.is_earned || state / 2 > stored || stored / 2 > state
    }
}
