//! Raises the revisions of a group above all that a lost timeline can have issued.
//!
//! A restore or a recovery may lose writes, and so begins a new *timeline*. Clients may have seen
//! the revisions of the lost writes, so all namespaces *jump* to a *floor* above them. The floor
//! comes from a clock. The *coarse* clock ticks more slowly, and so gives shorter numbers.

use std::sync::PoisonError;
use std::time::UNIX_EPOCH;

use quorate_replicator::Timeline;

use crate::extension::fingerprint::Fingerprint;
use crate::group::world::World;
use crate::store::journal::Journal;
use crate::store::jumps::JumpClock;

/// A clock beyond this many microseconds, in the year 2183, is wrong. The limit leaves 2^51
/// revisions below 2^53, up to which JSON numbers are exact.
const CLOCK_MAX: u64 = 3 << 51;

/// If the clock is behind, a new timeline begins this many microseconds after its parent.
const CLOCK_STEP: u64 = 1000;

/// The shortest jump without a usable clock: a month of 100,000 writes per second to one namespace.
const MARGIN: u64 = 1 << 38;

/// The coarse clock starts in 2026, and ticks 50,000 times a second.
const COARSE_START_MICROS: u64 = 1_767_225_600_000_000;
const COARSE_TICK_MICROS: u64 = 20;

/// The highest revision floor that the coarse clock gives, reached in the year 2083. It leaves
/// headroom for further revisions below 10^14.
const COARSE_MAX: u64 = 90_000_000_000_000;

/// The error when the group's revisions are too high for `--short-revisions`, which promises
/// revisions below 10^14.
#[derive(Debug, thiserror::Error)]
#[error(
    "the data has reached revision {highest}, and revisions must never fall; omit --short-revisions"
)]
pub(crate) struct RevisionTooHigh {
    /// The highest revision that the group has reached.
    highest: u64,
}

/// Checks that a restore or a recovery can honour `--short-revisions`, which promises revision
/// numbers below 10^14. `clock.is_coarse` says whether that option was given.
///
/// A restore or a recovery begins a new `timeline`, whose revisions start above all earlier ones.
/// This fails if that start would exceed `COARSE_MAX`. `world` has the group's namespaces.
pub(crate) fn check(
    world: &World,
    timeline: &Timeline,
    clock: &JumpClock,
) -> Result<(), RevisionTooHigh> {
    let highest = highest(world);
    if clock.is_coarse && floor_above(highest, timeline, clock) > COARSE_MAX {
        return Err(RevisionTooHigh { highest });
    }
    Ok(())
}

fn highest(world: &World) -> u64 {
    let shards = world.all().into_iter();
    let revisions =
        shards.map(|it| it.state.read().unwrap_or_else(PoisonError::into_inner).revision);
    revisions.fold(world.floor(), u64::max)
}

/// Makes all namespaces of `world` continue above a new floor, including those created later.
///
/// Only heads change, so cold namespaces stay cold, and an unfinished move can continue.
pub(crate) fn begin_timeline(
    world: &World,
    journal: &mut Journal,
    timeline: &Timeline,
    clock: &JumpClock,
) {
    let floor = floor_above(highest(world), timeline, clock);
    world.raise_floor(floor);
    for shard in &world.all() {
        let mut state = shard.state.write().unwrap_or_else(PoisonError::into_inner);
        // Skip a namespace that has moved away, or that a move is still copying into this group.
        // The copy receives the jump of the source group with the last page.
        if state.phase().is_readable() {
            (state.jumps, state.revision) = (state.jumps.with(state.revision, floor), floor);
            let head = state.head();
            journal.put_head(&mut state.mark, shard, head);
        }
    }
}

/// Returns the revision at which `timeline` begins, in a group that has reached `highest`.
///
/// No namespace sustains a write per tick. The clock is therefore ahead of every earlier
/// timeline, including other restores of the same backup, of which the state knows nothing.
fn floor_above(highest: u64, timeline: &Timeline, clock: &JumpClock) -> u64 {
    let began = timeline.began().duration_since(UNIX_EPOCH).unwrap_or_default();
    let micros = u64::try_from(began.as_micros()).unwrap_or(u64::MAX);
    let (ticks, ticks_max) = match clock.is_coarse {
        true => (micros.saturating_sub(COARSE_START_MICROS) / COARSE_TICK_MICROS, COARSE_MAX),
        false => (micros, CLOCK_MAX),
    };
    let plausible = highest.saturating_add(CLOCK_STEP + 1).max(MARGIN)..=ticks_max;
    Some(ticks).filter(|it| plausible.contains(it)).unwrap_or_else(|| {
        // The random id keeps two restores of one backup apart.
        let mut spread = Fingerprint::new();
        spread.write(timeline.id.to_string().as_bytes());
        highest.saturating_add(MARGIN + spread.finish() % MARGIN)
    })
}
