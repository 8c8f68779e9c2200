//! Reads what is left of a damaged log, for a recovery that accepts the loss of the rest.
//!
//! Each group gets its records up to the first lost block that it may have needed. Later records
//! are left out, because that block may have replaced the entries that they follow.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::coverage::LogCoverage;
use super::recovery::Recovery;
use super::salvage::{Replay, Skip};
use super::{Log, LogConfig, LogError, LogMode, Opening};
use crate::{Disk, Entry, Group, Index, MemoryDisk, Recovered};

/// How many gaps may precede the entries of a group. Each costs one more replay.
const GAPS_MAX: usize = 16;

impl Log {
    /// Opens the intact part for reading. It lacks the groups that have no entry above their floor.
    pub(crate) fn open_intact_part(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        opening: Opening,
        coverage: &LogCoverage,
    ) -> Result<(Self, BTreeMap<Group, Recovered>), LogError> {
        let opening = Opening { mode: LogMode::ReadOnly, ..opening };
        let (mut found, _) = replay(&*disk, &config, &opening, Skip::Covered(coverage))?;
        // A group for which the coverage proves nothing may have its entries between two gaps.
        for gaps in 0..=GAPS_MAX {
            let (other, has_skipped_all) = replay(&*disk, &config, &opening, Skip::First(gaps))?;
            let logs = other.recovered.into_iter().zip(other.groups.into_values());
            for ((group, recovered), log) in logs {
                if found.groups.get(&group).is_none_or(|known| known.last() < log.last()) {
                    found.recovered.insert(group, recovered);
                    found.groups.insert(group, log);
                }
            }
            found.files.extend(other.files);
            found.end = found.end.or(other.end);
            if !has_skipped_all {
                break;
            }
        }
        if found.end.is_none() {
            let empty = Opening { mode: LogMode::Create, ..opening };
            return Self::open(Arc::new(MemoryDisk::new()), config, &empty);
        }
        Self::resume(disk, config, &opening, found)
    }
}

/// Returns the groups whose entries no skipped gap can have changed, and whether the log has as
/// many gaps as `skip` allows.
fn replay(
    disk: &dyn Disk,
    config: &LogConfig,
    opening: &Opening,
    skip: Skip<'_>,
) -> Result<(Recovery, bool), LogError> {
    let mut replay = Replay::new(opening, skip);
    replay.run(disk, config)?;
    let (unproved, last_gap) = (replay.prove().clone(), replay.last_gap);
    let has_skipped_all = replay.skips_left == 0;
    replay.fold.drop_deferred();
    let mut found = replay.finish()?;
    let Recovery { groups, recovered, .. } = &mut found;
    recovered.retain(|group, log| {
        let follows_gap = |entry: &Entry| groups[group].first_loc(entry.index) > Some(last_gap);
        let is_unchanged = match skip {
            Skip::Covered(_) => !unproved.contains(group),
            Skip::First(_) => log.entries.iter().all(follows_gap),
        };
        is_unchanged && continues(log, opening.floors.get(group).copied().unwrap_or(0))
    });
    groups.retain(|group, _| recovered.contains_key(group));
    Ok((found, has_skipped_all))
}

/// Returns whether the entries begin right after `floor`, and have no gap. A lost block can leave
/// one, if it had the copies of entries whose segment is recycled.
fn continues(log: &Recovered, floor: Index) -> bool {
    log.entries.first().is_some_and(|first| first.index == floor + 1)
        && log.entries.windows(2).all(|pair| pair[1].index <= pair[0].index + 1)
}
