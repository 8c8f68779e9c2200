//! Delays automatic compaction, so that running watches and paged reads can finish with the old
//! revisions.
//!
//! This delay is the *grace*. Its row holds the revision at which it began, and the target size of
//! the history. After its deadline, the row stays while the sweep compacts up to that revision.

use bytes::Buf as _;
use quorate_shard::{Refusal, ShardContext, ShardView};

use crate::etcd::head::{Head, NO_TARGET};
use crate::etcd::legacy;
use crate::etcd::rows::META;

pub(crate) const GRACE_KEY: &[u8] = b"grace";

const GRACE_MS: u64 = 5000;

/// Schedules a compaction if the history takes more than a quarter of `space`, the bytes that live
/// data leaves free. With `is_urgent`, the compaction starts without the usual delay.
pub(crate) fn limit_history(
    context: &mut ShardContext<'_>,
    head: &mut Head,
    space: u64,
    is_urgent: bool,
) -> Result<(), Refusal> {
    let allowed = space / 4;
    // A little less than allowed, so that not every write starts a sweep.
    let target = allowed - allowed / 8;
    if head.history_bytes <= allowed {
        return Ok(());
    } else if is_urgent || legacy::sweeps_without_grace(context.protocol()) {
        context.remove(META, GRACE_KEY);
        head.history_target = target;
    } else if head.history_target == NO_TARGET && context.get(META, GRACE_KEY).is_none() {
        begin(context, head.revision, target)?;
    }
    Ok(())
}

fn begin(context: &mut ShardContext<'_>, revision: i64, target: u64) -> Result<(), Refusal> {
    let deadline = Some(context.log_time().plus_ms(GRACE_MS));
    context.put_beyond_limits(
        META,
        GRACE_KEY,
        deadline,
        &[&revision.to_be_bytes(), &target.to_be_bytes()],
    )
}

/// Starts the sweep at the deadline of the grace.
pub(crate) fn expire(context: &mut ShardContext<'_>) -> Result<(), Refusal> {
    let Some(row) = context.get(META, GRACE_KEY).map(|row| row.to_bytes()) else { return Ok(()) };
    context.put(META, GRACE_KEY, None, &[&row])?;
    Head { history_target: (&row[8..]).get_u64(), ..Head::load(context.view()) }.store(context)
}

/// Returns the revision of a grace that has expired.
pub(crate) fn expired(view: ShardView<'_>) -> Option<i64> {
    Some(view.get(META, GRACE_KEY).filter(|row| row.deadline().is_none())?.bytes().get_i64())
}

/// Removes an expired grace after its sweep. Another begins if later revisions must go, too.
pub(crate) fn end(context: &mut ShardContext<'_>, head: &Head) -> Result<(), Refusal> {
    let Some(revision) = expired(context.view()) else { return Ok(()) };
    context.remove(META, GRACE_KEY);
    if revision < head.revision && head.history_bytes > head.history_target {
        begin(context, head.revision, head.history_target)?;
    }
    Ok(())
}
