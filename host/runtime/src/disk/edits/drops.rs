//! Remembers that a node has dropped content for a version that is not active yet.
//!
//! Another build cannot detect that from the data: it may skip an empty field, or mistake a missing
//! field for one that it has added.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_replicator::application::{Edit, Program};
use quorate_storage::Index;

/// Ends the name of a group's file. Each line has a type, the numbers of a [`Dropped`], and a path.
pub(super) const SUFFIX: &str = ".dropped";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Drops(BTreeMap<String, Dropped>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Dropped {
    /// The program that has dropped the content.
    version: u32,
    shape: u64,
    /// The last checkpoint that has had it.
    whole_at: Index,
    paths: BTreeSet<String>,
}

impl Drops {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut drops = Self::default();
        for line in text.lines() {
            let [name, version, shape, index, path] = *Vec::from_iter(line.splitn(5, ' ')) else {
                return None;
            };
            let dropped = drops.0.entry(name.into()).or_default();
            (dropped.version, dropped.shape) = (version.parse().ok()?, shape.parse().ok()?);
            dropped.whole_at = index.parse().ok()?;
            dropped.paths.insert(path.into());
        }
        Some(drops)
    }

    /// Returns the version that has dropped content which a program needs. A snapshot has replaced
    /// the data, so only its own gaps count.
    pub(super) fn missed_by(
        &self,
        edit: &Edit,
        checkpoint: Index,
        is_snapshot: bool,
    ) -> Option<u32> {
        let Dropped { version, whole_at, paths, .. } = self.0.get(edit.name)?;
        let is_older = !is_snapshot && edit.version < *version && checkpoint > *whole_at;
        // An activation has made the loss final.
        let restores = edit.program == Program::NewVersion
            && edit.filled.iter().any(|path| paths.contains(&ascii(path)));
        (is_older || restores).then_some(*version)
    }

    /// Returns what remains to remember once a program with these `edits` runs on `checkpoint`.
    pub(super) fn after(&self, edits: &[Edit], checkpoint: Index, is_snapshot: bool) -> Self {
        let mut after = Self::default();
        for edit in edits.iter().filter(|it| it.program == Program::NewVersion) {
            let lost = || edit.lost.iter().chain(&edit.removed).chain(&edit.unwritten);
            let stays = |earlier: &&Dropped| match is_snapshot {
                true => earlier.shape == edit.shape && lost().count() == 0,
                false => earlier.version <= edit.version && earlier.whole_at < checkpoint,
            };
            let mut dropped = self.0.get(edit.name).filter(stays).cloned();
            if lost().count() > 0 {
                let now = dropped
                    .get_or_insert_with(|| Dropped { whole_at: checkpoint, ..Dropped::default() });
                (now.version, now.shape) = (edit.version, edit.shape);
                now.paths.extend(lost().map(|path| ascii(path)));
            }
            if let Some(dropped) = dropped {
                after.0.entry(edit.name.into()).or_insert(dropped);
            }
        }
        after
    }
}

fn ascii(path: &str) -> String {
    path.escape_default().collect()
}

impl fmt::Display for Drops {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, Dropped { version, shape, whole_at, paths }) in &self.0 {
            paths
                .iter()
                .try_for_each(|path| writeln!(f, "{name} {version} {shape} {whole_at} {path}"))?;
        }
        Ok(())
    }
}
