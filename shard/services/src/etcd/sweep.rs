//! Compaction, and the *sweep*, which removes the versions that no readable revision needs.
//!
//! The sweep visits the versions up to the compacted revision in order, a few in each batch, and
//! removes the predecessor of each. Its work is thus proportional to the writes, not to the keys.

use quorate_shard::{Refusal, ShardContext, Update};

use crate::etcd::grace;
use crate::etcd::head::{Head, NO_TARGET, SWEEP_KEY, schedule_sweep};
use crate::etcd::protocol::{Failure, Place};
use crate::etcd::read::newest;
use crate::etcd::rows::{KEYS, META, Stored, VERSIONS, Version, encode_place};

/// The most versions of one key space that the sweep visits in one batch.
const VISITS_MAX: usize = 10_000;

/// How long compacted versions stay, unless free space is short. Without this delay, even a watcher
/// that keeps up would lose the events that are written and compacted in the same batch.
const LINGER_MS: u64 = 200;

/// Returns the revision of the key space.
pub(crate) fn compact(context: &mut ShardContext<'_>, revision: i64) -> Result<i64, Refusal> {
    let mut head = Head::load(context.view());
    head.check_readable(revision)?;
    if revision > head.compacted {
        head.compacted = revision;
        head.store(context)?;
    } else if revision > 0 {
        return Err(Failure::Compacted.into());
    }
    Ok(head.revision)
}

/// Continues the sweep.
pub(crate) fn step(context: &mut ShardContext<'_>) -> Result<(), Refusal> {
    context.remove(META, SWEEP_KEY);
    let mut head = Head::load(context.view());
    let last = grace::expired(context.view()).unwrap_or(i64::MAX).min(head.revision);
    for _ in 0..VISITS_MAX.min(context.removals_left()) {
        context.count_removals(1);
        let next = Stored::from(context.view(), head.cursor).next().map(|stored| stored.version);
        match next {
            Some(version) if version.place.revision <= head.released => {
                visit(context, &mut head, &version);
            }
            Some(Version { place, .. })
                if head.history_bytes > head.history_target && place.revision <= last =>
            {
                head.release(place.revision);
            }
            _ => {
                grace::end(context, &head)?;
                (head.cursor, head.history_target) = (Place::first(head.released + 1), NO_TARGET);
                if head.released < head.compacted {
                    head.release(head.compacted);
                    schedule_sweep(context, LINGER_MS)?;
                }
                break;
            }
        }
    }
    head.store(context)
}

fn visit(context: &mut ShardContext<'_>, head: &mut Head, version: &Version) {
    let Version { place, previous, .. } = *version;
    head.cursor = Place { number: place.number.saturating_add(1), ..place };
    if let Some(stored) = (!version.is_live()).then(|| Stored::at(context.view(), place)).flatten()
    {
        let key = stored.key().to_vec();
        if newest(context.view(), &key).is_some_and(|newest| newest.place == place) {
            context.remove(KEYS, &key);
        }
        remove(context, head, place);
    }
    remove(context, head, previous);
}

/// Removes a version, unless a watch may still ask for it as an event.
fn remove(context: &mut ShardContext<'_>, head: &mut Head, place: Place) {
    if place.revision < head.released {
        let removed = context.update(VERSIONS, &encode_place(place), |row, _| {
            let cost = row.map_or(0, |row| Stored::new(row).version.cost());
            head.history_bytes = head.history_bytes.saturating_sub(cost);
            Ok(Update::Remove)
        });
        removed.expect("removing is never refused");
    }
}
