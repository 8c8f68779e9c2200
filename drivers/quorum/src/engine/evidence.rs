//! Storage of evidence that a validator has equivocated.

use quorate_certificate::{ChainId, Evidence};
use quorate_driver_api::{Output, Record};

use crate::state_record::StateRecord;

/// Maximum pieces of evidence kept per validator. The first ones are proof enough, but one from a
/// later epoch replaces the last, because the validator may have a new key.
const EVIDENCE_PER_VALIDATOR: usize = 2;

/// Access to the evidence in the state record, but not to the voting status next to it.
#[derive(Debug)]
pub(crate) struct EvidenceStore<'a>(&'a mut StateRecord);

impl<'a> EvidenceStore<'a> {
    pub(super) const fn new(record: &'a mut StateRecord) -> Self {
        Self(record)
    }

    /// Stores new evidence, up to the limit per validator, and reports it to the host.
    pub(super) fn add(&mut self, found: Vec<Evidence>, chain: &ChainId, out: &mut Output) {
        let stored = &mut self.0.evidence;
        let before = out.evidence.len();
        for evidence in found {
            let is_same = |known: &Evidence| known.validator() == evidence.validator();
            let is_full = stored.iter().filter(|it| is_same(it)).count() >= EVIDENCE_PER_VALIDATOR;
            match stored.iter().rposition(is_same).filter(|_| is_full) {
                Some(last) if stored[last].epoch() < evidence.epoch() => drop(stored.remove(last)),
                None if !stored.contains(&evidence) => {}
                _ => continue,
            }
            out.evidence.push(evidence.encode().into());
            stored.push(evidence);
        }
        if out.evidence.len() > before {
            out.write(false, Record::State(self.0.encode(chain)));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::VoteType;

    use super::*;
    use crate::engine::testing::{first_of_four, key};

    #[test]
    fn evidence_is_stored_once_and_limited_per_validator() {
        let (chain, signature) = (first_of_four().chain, key(1).sign(b"vote").unwrap());
        let (mut record, mut out) = (StateRecord::default(), Output::default());
        for (node, height) in [(2, 1), (2, 1), (2, 2), (2, 3), (3, 1)] {
            let votes = [(None, signature.clone()), (Some([1; 32]), signature.clone())];
            let found = Evidence::votes((0, height, 0), node, VoteType::Prevote, votes);
            EvidenceStore::new(&mut record).add(found.into_iter().collect(), &chain, &mut out);
        }
        let stored = record.evidence.iter().map(|it| (it.validator(), it.height()));
        assert_eq!(stored.collect::<Vec<_>>(), [(2, 1), (2, 2), (3, 1)]);
        assert_eq!((out.evidence.len(), out.writes.len()), (3, 3));
    }
}
