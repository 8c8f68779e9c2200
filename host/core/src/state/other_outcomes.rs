//! Describes how a history differs from the recorded one.

use std::fmt;

use quorate_storage::Index;

/// The first place at which a replay has given other outcomes than the recorded ones.
#[derive(Clone, Debug)]
pub struct OtherOutcomes {
    pub(super) id: String,
    pub(super) index: Index,
    pub(super) after_suspects: String,
}

impl OtherOutcomes {
    /// What an operator must know before accepting other outcomes.
    pub const CONSEQUENCES: &str = "The state may then contradict earlier replies. A new timeline \
        begins: effects are held until `quorate type release-effects` or `Types::release_effects`, \
        and backups need a new location";

    /// Returns the text by which an operator accepts this difference, and no other.
    pub fn id(&self) -> &str {
        &self.id
    }
}

impl fmt::Display for OtherOutcomes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { index, after_suspects, .. } = self;
        write!(
            f,
            "this node's history at index {index} differs from the recorded one{after_suspects}"
        )
    }
}

/// What a state knows about its difference from the log or from its peers.
#[derive(Debug, Default)]
pub(crate) struct Departure {
    /// Whether the replay goes on after other outcomes.
    pub(crate) is_tolerated: bool,
    pub(crate) first: Option<OtherOutcomes>,
    /// Ends a sentence about the difference with the steps that may have caused it; or is empty.
    pub(crate) after_suspects: String,
}
