//! Reads what is left of a corrupt log, for a recovery that accepts the loss of the rest.
//!
//! A *gap* is a run of lost blocks. All groups end at the first gap that one of them may have
//! needed. Later records could depend on it: the end of a move, for example, removes a namespace
//! whose copy was in the gap.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_replicator::GroupId;

use super::coverage::LogCoverage;
use super::recovery::Recovery;
use super::salvage::{Replay, Skip};
use super::{Log, LogConfig, LogError, LogMode, Opening};
use crate::{Disk, Entry, Index, MemoryDisk, Recovered};

/// How many gaps may precede the entries of the only group. Each costs one more replay.
const GAPS_MAX: usize = 16;

impl Log {
    /// Opens the intact part for reading. It lacks the groups that have no entry above their floor.
    pub(crate) fn open_intact_part(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        opening: Opening,
        (coverage, groups): (&LogCoverage, u32),
    ) -> Result<(Self, BTreeMap<GroupId, Recovered>), LogError> {
        let opening = Opening { mode: LogMode::ReadOnly, ..opening };
        let (mut longest, _) = replay(&*disk, &config, &opening, Skip::Covered(coverage))?;
        // Without the coverage, only a group's own entries show that it did not need a gap.
        for gaps in 0..=if groups == 1 { GAPS_MAX } else { 0 } {
            let (found, has_skipped_all) = replay(&*disk, &config, &opening, Skip::First(gaps))?;
            let end = |it: &Option<Recovery>| Some(it.as_ref()?.end.as_ref()?.next_lsn);
            if end(&found) > end(&longest) {
                longest = found;
            }
            if !has_skipped_all {
                break;
            }
        }
        match longest {
            Some(found) => Self::resume(disk, config, &opening, found),
            None => {
                let empty = Opening { mode: LogMode::Create, ..opening };
                Self::open(Arc::new(MemoryDisk::new()), config, &empty)
            }
        }
    }
}

/// Returns the log up to the first gap that is not skipped, unless it has no entry, or a skipped
/// gap was needed. Also returns whether the log has as many gaps as `skip` allows.
fn replay(
    disk: &dyn Disk,
    config: &LogConfig,
    opening: &Opening,
    skip: Skip<'_>,
) -> Result<(Option<Recovery>, bool), LogError> {
    let mut replay = Replay::new(opening, skip);
    replay.run(disk, config)?;
    let (is_proved, last_gap) = (replay.prove(), replay.last_gap);
    let has_skipped_all = replay.skips_left == 0;
    replay.fold.drop_deferred();
    let mut found = replay.finish()?;
    let Recovery { groups, recovered, .. } = &mut found;
    recovered.retain(|group, log| {
        let follows_gap = |entry: &Entry| groups[group].first_loc(entry.index) > Some(last_gap);
        (matches!(skip, Skip::Covered(_)) || log.entries.iter().all(follows_gap))
            && continues(log, opening.floors.get(group).copied().unwrap_or(0))
    });
    groups.retain(|group, _| recovered.contains_key(group));
    Ok(((is_proved && !groups.is_empty()).then_some(found), has_skipped_all))
}

/// Returns whether the entries begin right after `floor`, and have no gap. A lost block can leave
/// one, if it had the copies of entries whose segment is recycled.
fn continues(log: &Recovered, floor: Index) -> bool {
    log.entries.first().is_some_and(|first| first.index == floor + 1)
        && log.entries.windows(2).all(|pair| pair[1].index <= pair[0].index + 1)
}
