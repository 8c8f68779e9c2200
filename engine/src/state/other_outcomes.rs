//! What a replica does when its history departs from the one that its log records.

use std::fmt;

use quorate_storage::Index;

use super::GroupState;

/// The first place at which a replay has given other outcomes than the recorded ones.
#[derive(Clone, Debug)]
pub struct OtherOutcomes {
    id: String,
    index: Index,
    after_suspects: String,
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

impl GroupState {
    /// Records that the history differs at `index`, and returns whether the replay goes on.
    /// `recorded` is what the log has there, which tells it from other logs.
    #[cold]
    pub(crate) fn depart(&mut self, index: Index, recorded: &[u8]) -> bool {
        if self.forked_at.is_some_and(|forked_at| forked_at <= index) {
            return true;
        }
        self.suspect(self.witnessed, index);
        let id = format!("{}/{index}/{:.8}", self.group, blake3::hash(recorded).to_hex());
        let Departure { is_tolerated, first, after_suspects } = &mut self.departure;
        first.get_or_insert_with(|| OtherOutcomes {
            id,
            index,
            after_suspects: after_suspects.clone(),
        });
        if *is_tolerated {
            self.forked_at = Some(0);
        }
        *is_tolerated
    }

    /// Records that the history was right at the index `agreed`, and may differ at `index`.
    #[cold]
    pub(crate) fn suspect(&mut self, agreed: Index, index: Index) {
        let batches = agreed.max(self.witnessed) + 1..=index;
        let steps = self.application().and_then(|it| it.steps_in(batches));
        self.departure.after_suspects = steps.map(|it| format!(", after {it}")).unwrap_or_default();
    }
}
