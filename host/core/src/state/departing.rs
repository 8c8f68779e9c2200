//! What a replica does when its history departs from the one that its log records.

use quorate_storage::Index;

use super::GroupState;
use super::other_outcomes::{Departure, OtherOutcomes};

impl GroupState {
    /// Records that the history differs at `index`, and returns whether the replay goes on.
    /// `recorded` is the hash that the log has there, which distinguishes it from other logs.
    #[cold]
    pub(crate) fn depart(&mut self, index: Index, recorded: &[u8]) -> bool {
        if self.forked_at.is_some_and(|forked_at| forked_at <= index) {
            return true;
        }
        self.suspect(self.witnessed, index);
        // The engine or the next batch can notice the difference first, and each has its own
        // record. The last hash that has matched names the log in both cases.
        let agreed = self.history.at(self.witnessed).filter(|_| self.witnessed > 0);
        let recorded = agreed.as_ref().map_or(recorded, |it| &it[..]);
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
