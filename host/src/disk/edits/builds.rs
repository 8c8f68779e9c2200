//! Records which build of the program has written which part of the log.
//!
//! No hash covers the values of types, or the replies of the last batch. So nothing shows whether
//! an edit gives a step another result, and a single node has no peer that has the first one.

use quorate_replicator::GroupId;
use quorate_storage::{Body, Entry, Index};

/// Each line has the id of a build, and then, for each group, the index at which the log ended when
/// that build first started. The numbers are decimal, and the newest line comes first.
pub(super) const FILE: &str = "BUILD";

/// The log of the builds before these counts as that of another build.
const LINES_MAX: usize = 8;

/// The id of a build that cannot be identified.
const UNKNOWN: u64 = 0;

#[derive(Debug)]
pub(super) struct Builds {
    own: u64,
    lines: Vec<(u64, Vec<Index>)>,
}

impl Builds {
    /// A record that is missing or malformed names no build.
    pub(super) fn parse(own: Option<u64>, record: &str) -> Self {
        let line = |line: &str| {
            let mut numbers = line.split(' ').map(|it| it.parse().ok());
            Some((numbers.next()??, numbers.collect::<Option<_>>()?))
        };
        let lines: Option<_> = record.lines().take(LINES_MAX).map(line).collect();
        Self { own: own.unwrap_or(UNKNOWN), lines: lines.unwrap_or_default() }
    }

    /// Returns the entries with frames above a checkpoint that this build may not have written.
    pub(super) fn foreign(&self, group: GroupId, checkpoint: Index, log: &[Entry]) -> Vec<Entry> {
        let is_own = |index| {
            let writer = self.lines.iter().find(|(_, ends)| end_of(ends, group) < index);
            self.own != UNKNOWN && writer.is_some_and(|(build, _)| *build == self.own)
        };
        let replayed = log.iter().filter(|it| it.index > checkpoint && has_frames(it));
        replayed.filter(|it| !is_own(it.index)).cloned().collect()
    }

    /// Notes a start on logs with these `ends`, and returns the record if that changes it.
    ///
    /// Starts of unknown builds count as one while they want a copy, so that they share it.
    pub(super) fn start(&mut self, ends: Vec<Index>, wants_copy: bool) -> Option<String> {
        if self.is_current() && (self.own != UNKNOWN || wants_copy) {
            return None;
        }
        self.lines.insert(0, (self.own, ends));
        let line = |(build, ends): &(u64, Vec<Index>)| {
            ends.iter().fold(build.to_string(), |line, end| format!("{line} {end}"))
        };
        Some(Vec::from_iter(self.lines.iter().take(LINES_MAX).map(line)).join("\n"))
    }

    fn is_current(&self) -> bool {
        self.lines.first().is_some_and(|(build, _)| *build == self.own)
    }

    /// Returns how many entries all logs had at the first start of the newest build.
    pub(super) fn entries_at_start(&self) -> Index {
        self.lines
            .first()
            .map_or(0, |(_, ends)| ends.iter().fold(0, |sum, it| it.saturating_add(sum)))
    }

    /// Returns whether a group has decided no frame since the first start of the newest build.
    pub(super) fn is_unchanged(&self, group: GroupId, checkpoint: Index, log: &[Entry]) -> bool {
        let last = log.iter().rfind(|it| has_frames(it)).map_or(0, |it| it.index).max(checkpoint);
        self.lines.first().is_some_and(|(_, ends)| last <= end_of(ends, group))
    }
}

fn end_of(ends: &[Index], group: GroupId) -> Index {
    ends.get(group.number() as usize).copied().unwrap_or(0)
}

const fn has_frames(entry: &Entry) -> bool {
    matches!(entry.body, Body::Frames(_))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_storage::Tag;

    use super::*;

    fn foreign(own: Option<u64>, record: &str) -> Vec<Index> {
        let (head, body) = (Bytes::new(), Body::Frames(Bytes::new()));
        let entry = |index| Entry { index, tag: Tag::ZERO, head: head.clone(), body: body.clone() };
        let foreign =
            Builds::parse(own, record).foreign(GroupId::new(0), 1, &[1, 2, 3, 4].map(entry));
        foreign.iter().map(|it| it.index).collect()
    }

    #[test]
    fn only_entries_of_the_same_known_build_are_its_own() {
        assert_eq!(foreign(Some(7), "7 2"), [2]);
        assert_eq!(foreign(Some(7), "8 3\n7 0"), [4]);
        for (own, record) in [(Some(7), "8 0"), (Some(7), ""), (Some(7), "7 x"), (None, "0 0")] {
            assert_eq!(foreign(own, record), [2, 3, 4], "{record:?}");
        }
    }

    #[test]
    fn crash_loop_keeps_the_name_of_its_copy() {
        for own in [Some(7), None] {
            let mut builds = Builds::parse(own, "8 0");
            let record = builds.start(vec![5], true).unwrap();
            let mut builds = Builds::parse(own, &record);
            assert_eq!((builds.start(vec![9], true), builds.entries_at_start()), (None, 5));
            assert_eq!(builds.start(vec![9], false).is_some(), own.is_none());
        }
    }
}
