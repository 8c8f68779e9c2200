//! Damages one file of a simulated disk.

use std::fmt;

use fastrand::Rng;
use quorate_storage::{Disk as _, OpenMode, SECTOR_BYTES, SimDisk};

/// A kind of file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Log,
    LogEnd,
    Spare,
    Checkpoint,
    Inventory,
    Note,
    Manifest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Flipped,
    Zeroed,
    Unreadable,
    Truncated,
    Deleted,
}

#[derive(Debug)]
pub(super) struct Injury {
    pub(super) target: Target,
    way: Way,
    /// Selects the file and the place.
    rng: Rng,
}

impl Injury {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        use Target::*;
        let targets = [
            Log, Log, Log, LogEnd, LogEnd, Spare, Checkpoint, Checkpoint, Inventory, Note, Manifest,
        ];
        let ways = [Way::Flipped, Way::Zeroed, Way::Unreadable, Way::Truncated, Way::Deleted];
        Self {
            target: targets[rng.usize(..targets.len())],
            way: ways[rng.usize(..ways.len())],
            rng: rng.fork(),
        }
    }

    pub(super) fn is_unreadable_spare(&self) -> bool {
        (self.target, self.way) == (Target::Spare, Way::Unreadable)
    }

    /// Damages `disk`, if it has such a file.
    pub(super) fn inflict(&mut self, disk: &SimDisk) -> Option<()> {
        let is_target = |path: &str| match self.target {
            Target::Log | Target::LogEnd => path.starts_with("log/segment-"),
            Target::Spare => path.starts_with("log/spare-"),
            Target::Checkpoint => path.starts_with("checkpoint/") && path.ends_with(".redb"),
            Target::Inventory => path.starts_with("inventory/") || path.starts_with("switched-"),
            Target::Note => path.starts_with('g') && path.ends_with(".note"),
            Target::Manifest => path == "MANIFEST",
        };
        let mut files = Vec::from_iter(disk.files().into_iter().filter(|(it, _)| is_target(it)));
        let (path, bytes) =
            if self.target == Target::LogEnd { files.pop() } else { self.rng.choice(files) }?;
        let places = self.places(&bytes);
        if self.way == Way::Deleted || places.is_empty() {
            disk.remove(&path).ok()?;
            return disk.sync_dir(path.rsplit_once('/').map_or("", |(dir, _)| dir)).ok();
        }
        if self.way == Way::Truncated {
            let file = disk.open(&path, OpenMode::Write).ok()?;
            return file.set_len(places[0] as u64).and_then(|()| file.sync()).ok();
        }
        for at in places {
            let start = at - at % SECTOR_BYTES;
            match self.way {
                Way::Flipped => disk.flip_bits(&path, at as u64, 1),
                Way::Zeroed => disk.zero(&path, start as u64..bytes.len().min(start + 4096) as u64),
                _ => disk.lose_sector(&path, at as u64),
            }
        }
        Some(())
    }

    fn places(&mut self, bytes: &[u8]) -> Vec<usize> {
        // Choose places by the file's structure. Its other bytes depend on random session ids, and
        // the seed must reproduce the run.
        let (blocks, inside) = (blocks(bytes), self.rng.usize(..64));
        match self.target {
            Target::Log => Vec::from_iter(self.rng.choice(blocks).map(|at| at + inside)),
            Target::LogEnd => {
                Vec::from_iter(blocks.iter().rev().take(self.rng.usize(1..8)).min().copied())
            }
            Target::Checkpoint if self.rng.u8(..4) == 0 => vec![0],
            Target::Checkpoint => {
                let find = |text: &[u8]| {
                    Vec::from_iter((0..bytes.len()).filter(|at| bytes[*at..].starts_with(text)))
                };
                Some(find(b"books"))
                    .filter(|it| !it.is_empty())
                    .unwrap_or_else(|| find(b"checkpoint"))
            }
            _ => Vec::from_iter((!bytes.is_empty()).then(|| self.rng.usize(..bytes.len()))),
        }
    }
}

impl fmt::Display for Injury {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.target, self.way)
    }
}

/// Returns the offsets of a segment's header and blocks, without those from before its recycling.
pub(super) fn blocks(segment: &[u8]) -> Vec<usize> {
    let number = |at: usize| {
        segment.get(at..).and_then(<[u8]>::first_chunk).map(|it| u64::from_le_bytes(*it))
    };
    let is_block =
        |at: &usize| segment[*at..].starts_with(b"qrlk") && number(at + 24) >= number(48);
    (0..segment.len()).step_by(SECTOR_BYTES).filter(|at| *at == 0 || is_block(at)).collect()
}
