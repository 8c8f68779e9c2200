//! Checks a batch that another node proposes, before the engine votes for it.

use std::time::Duration;

use quorate_driver_api::{DecodedBatch, Now, ProtocolVersion, Verdict, batch_date, batch_protocol};
use quorate_storage::{Body, Entry};

use crate::calls::admission::Admission;
use crate::frames::preview::Preview;
use crate::state::GroupState;
use crate::time::group_clock::GroupClock;

/// When to check a batch again that is misdated, or would raise the protocol version too early.
const RECHECK_AFTER: Duration = Duration::from_millis(100);

/// Returns whether `entry` is valid as the batch that follows `state`.
///
/// `accepted` returns the newest protocol version that all members are known to support.
pub(crate) fn verdict(
    now: Now,
    entry: &Entry,
    state: &GroupState,
    admission: &Admission,
    clock: &mut GroupClock,
    accepted: impl FnOnce() -> ProtocolVersion,
) -> Verdict {
    let Body::Frames(bytes) = &entry.body else { return Verdict::Valid };
    let Ok(DecodedBatch { head, frames }) = DecodedBatch::decode(bytes) else {
        return Verdict::Invalid;
    };
    let mut preview = Preview::new(state);
    let is_next = head.log_time >= state.log_time()
        // The proposer of a candidate has applied all decided batches. Not every node can check an
        // older hash, and a node that found a mismatch would stop at this batch.
        && head.witness == state.history_hash()
        && frames.iter().all(|frame| admission.allows(frame, state) && !preview.is_harmful(frame));
    if !is_next {
        return Verdict::Invalid;
    }
    // Not `Invalid`: other nodes may already have the announcements that this node lacks.
    if batch_protocol(bytes).is_some_and(|it| it > state.protocol() && it > accepted()) {
        return Verdict::Ahead(RECHECK_AFTER);
    }
    if batch_date(bytes).is_some_and(|date| !clock.calendar.accepts(entry.index, date, now)) {
        return Verdict::Ahead(RECHECK_AFTER);
    }
    clock.verdict(head.log_time, now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::CoreConfig;
    use crate::testing::{batch, clock, config, entry, state_at};

    #[test]
    fn candidate_must_follow_the_applied_history_and_respect_the_frame_size() {
        let check = |proposer_applied, frame_bytes_max| {
            let candidate = entry(3, batch(state_at(proposer_applied).history_hash()));
            let admission = Admission::new(CoreConfig { frame_bytes_max, ..config() });
            verdict(Now::ZERO, &candidate, &state_at(2), &admission, &mut clock(), || {
                ProtocolVersion::newest_for(false)
            })
        };
        assert_eq!(check(2, 100), Verdict::Valid);
        assert_eq!([check(1, 100), check(2, 0)], [Verdict::Invalid; 2]);
    }
}
