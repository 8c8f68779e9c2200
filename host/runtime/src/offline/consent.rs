//! Checks that the operator has accepted each difference that a replay has found.

use quorate_driver_api::HISTORY_ADVICE;
use quorate_host_core::OtherOutcomes;
use quorate_replicator::OpenError;

/// `found` has the first difference of each group, and `accepted` has ids between commas.
pub(crate) fn check(found: &[OtherOutcomes], accepted: Option<&str>) -> Result<(), OpenError> {
    let mut ids = Vec::from_iter(accepted.into_iter().flat_map(|it| it.split(',')));
    let missing = Vec::from_iter(found.iter().filter(|it| !ids.contains(&it.id())));
    let Some(first) = missing.first() else { return Ok(()) };
    // The earlier ids stay, because a reply with a random order differs only in some replays.
    ids.retain(|id| id.chars().all(|it| it == '/' || it.is_ascii_alphanumeric()));
    ids.extend(missing.iter().map(|it| it.id()));
    let (ids, consequences) = (ids.join(","), OtherOutcomes::CONSEQUENCES);
    let problem = format!(
        "{first}: {HISTORY_ADVICE}. Or go on with the outcomes of this program: pass \
         `--accept-other-outcomes {ids}` to `recover` or `restore`, or that text to \
         `accept_other_outcomes`. {consequences}"
    );
    Err(OpenError::Replay { problem })
}
