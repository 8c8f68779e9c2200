//! The voting power of a group, and the failures that it tolerates.

use crate::NodeId;

/// The votes of a group's members, and how many of them decide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voting {
    /// The voters with their power, the most powerful first.
    powers: Vec<(NodeId, u64)>,
    quorum: u64,
    keys: u64,
    offenders: Vec<NodeId>,
    is_too_slow: bool,
}

impl Voting {
    /// Describes voters of which those with a total power of `quorum` can decide.
    pub fn new(powers: impl IntoIterator<Item = (NodeId, u64)>, quorum: u64) -> Self {
        let mut powers: Vec<_> = powers.into_iter().collect();
        powers.sort_unstable_by_key(|(node, power)| (std::cmp::Reverse(*power), *node));
        Self { powers, quorum, keys: 0, offenders: Vec::new(), is_too_slow: false }
    }

    /// Describes voters of equal power, of which a majority decides.
    pub fn majority(voters: &[NodeId]) -> Self {
        Self::new(voters.iter().map(|node| (*node, 1)), voters.len() as u64 / 2 + 1)
    }

    /// Adds what an engine with signed votes knows: a checksum of the voters' `keys`, and the
    /// `offenders`, whose present key has signed two conflicting messages.
    #[must_use]
    pub fn signed(self, keys: u64, offenders: Vec<NodeId>) -> Self {
        Self { keys, offenders, ..self }
    }

    /// Adds whether a round of votes has lately failed although it had the longest timeout.
    #[must_use]
    pub fn too_slow(self, is_too_slow: bool) -> Self {
        Self { is_too_slow, ..self }
    }

    /// Returns the value of [`too_slow`](Self::too_slow).
    pub const fn is_too_slow(&self) -> bool {
        self.is_too_slow
    }

    /// Returns each voter with its power, the most powerful first.
    pub fn powers(&self) -> &[(NodeId, u64)] {
        &self.powers
    }

    /// Returns the voters that have provably broken the protocol.
    pub fn offenders(&self) -> &[NodeId] {
        &self.offenders
    }

    /// Returns whether `other` has the same voters, with the same power and keys.
    pub fn has_voters_of(&self, other: &Self) -> bool {
        (&self.powers, self.keys) == (&other.powers, other.keys)
    }

    /// Returns how many more voters may fail, whichever they are, before the group stops. Returns
    /// `None` if the voters that are up have no quorum.
    pub fn failures_tolerated(&self, is_up: impl Fn(NodeId) -> bool) -> Option<usize> {
        let up = || self.powers.iter().filter(|(node, _)| is_up(*node)).map(|(_, power)| *power);
        let mut spare = up().fold(0, u64::saturating_add).checked_sub(self.quorum)?;
        Some(up().map_while(|power| spare.checked_sub(power).map(|left| spare = left)).count())
    }
}
