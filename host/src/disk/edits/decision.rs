//! Decides whether a program may use the stored values of a type. It does no I/O.

use quorate_replicator::application::{Edit, Program};

/// How the data reaches the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// A single node activates its types while it opens.
    SingleStart,
    MemberStart,
    Snapshot,
    /// A restore, a recovery or a driver switch stores a checkpoint before any activation.
    Offline,
}

impl Way {
    /// Returns whether the data goes on as a single node.
    pub(super) const fn is_alone(self) -> bool {
        matches!(self, Self::SingleStart | Self::Offline)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Facts<'a> {
    pub(super) edit: &'a Edit,
    /// A version for which this node has dropped content that the program needs.
    pub(super) dropped_for: Option<u32>,
    pub(super) way: Way,
    pub(super) has_consent: bool,
    /// Whether an earlier start has compared the fields. If not, the same program may already have
    /// run on this data, under a release without that check.
    pub(super) was_checked: bool,
    /// Whether the log after the checkpoint has a step that another build has run first.
    pub(super) replays_other_build: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Start,
    /// Start, after a copy of the data if the disk has room for one.
    CopyIfRoom,
    /// Start only after a copy.
    Copy,
    /// The program would lose what the data has.
    RefuseProgram,
    /// The data lacks what the program has stored.
    RefuseData,
}

impl Facts<'_> {
    /// A checkpoint has every value as its writer encodes it. So if the program of the group's
    /// active version has to fill a field with its default, another program has left it out.
    fn lacks_data(&self) -> bool {
        self.dropped_for.is_some()
            || self.edit.program == Program::Active && !self.edit.filled.is_empty()
    }

    /// Returns a renamed field that the commands of another program may still have.
    pub(super) fn renamed(&self) -> Option<&str> {
        let meets_old_commands = !self.way.is_alone() || self.replays_other_build;
        self.edit.renamed_in_commands.as_deref().filter(|_| meets_old_commands)
    }

    /// Returns whether a checkpoint may drop a field before the migration that reads it.
    pub(super) fn loses_before_migration(&self) -> bool {
        let Edit { program, unwritten, .. } = self.edit;
        *program == Program::NewVersion && !unwritten.is_empty() && self.way != Way::SingleStart
    }
}

/// The first row that matches decides.
pub(super) fn decide(facts: &Facts<'_>) -> Verdict {
    let Facts { edit, way, has_consent, was_checked, replays_other_build, .. } = *facts;
    let is_alone = way.is_alone();
    let is_whole = edit.lost.is_empty() && facts.renamed().is_none();
    match edit.program {
        // Two members with a consent would outvote the one that has the data.
        _ if facts.lacks_data() && !(is_alone && has_consent) => Verdict::RefuseData,
        _ if facts.lacks_data() => Verdict::CopyIfRoom,
        _ if is_whole && is_alone && replays_other_build => Verdict::CopyIfRoom,
        Program::NewVersion | Program::Other if is_whole && edit.drops_zeros => Verdict::CopyIfRoom,
        _ if is_whole => Verdict::Start,
        _ if has_consent => Verdict::CopyIfRoom,
        _ if facts.renamed().is_some() || facts.loses_before_migration() => Verdict::RefuseProgram,
        // The content is from a program that never became active, or this one derives it.
        Program::Active | Program::Unrecorded => Verdict::CopyIfRoom,
        Program::NewVersion => Verdict::Copy,
        Program::Other if !was_checked => Verdict::CopyIfRoom,
        Program::Other => Verdict::RefuseProgram,
    }
}

#[cfg(test)]
mod tests {
    use Program::*;
    use Verdict::*;

    use super::*;

    /// Returns the verdicts for a single node and for a member.
    fn verdicts(program: Program, words: &str) -> [Verdict; 2] {
        let has = |word| words.split(' ').any(|it| it == word);
        let path = |word| has(word).then(|| "field".to_owned());
        let mut edit = Edit::default();
        edit.lost.extend(path("lost"));
        edit.filled.extend(path("filled"));
        edit.unwritten.extend(path("unwritten"));
        edit.drops_zeros = has("zeros");
        (edit.program, edit.renamed_in_commands) = (program, path("renamed"));
        [Way::SingleStart, Way::MemberStart].map(|way| {
            decide(&Facts {
                edit: &edit,
                dropped_for: has("noted").then_some(2),
                way,
                has_consent: has("consent"),
                was_checked: !has("unchecked"),
                replays_other_build: has("replay"),
            })
        })
    }

    #[test]
    fn each_row_decides() {
        let table = [
            (Active, "", [Start; 2]),
            (Active, "replay", [CopyIfRoom, Start]),
            (Active, "filled", [RefuseData; 2]),
            (Active, "filled unchecked", [RefuseData; 2]),
            (Active, "filled consent", [CopyIfRoom, RefuseData]),
            (Active, "noted", [RefuseData; 2]),
            (Other, "noted consent", [CopyIfRoom, RefuseData]),
            (Active, "lost", [CopyIfRoom; 2]),
            (Unrecorded, "lost filled", [CopyIfRoom; 2]),
            (Other, "filled", [Start; 2]),
            (Active, "zeros", [Start; 2]),
            (Other, "zeros", [CopyIfRoom; 2]),
            (NewVersion, "lost unwritten", [Copy, RefuseProgram]),
            (Other, "lost", [RefuseProgram; 2]),
            (Other, "lost consent", [CopyIfRoom; 2]),
            (Other, "lost unchecked", [CopyIfRoom; 2]),
            (NewVersion, "lost filled", [Copy; 2]),
            (NewVersion, "lost consent", [CopyIfRoom; 2]),
            (NewVersion, "renamed", [Start, RefuseProgram]),
            (NewVersion, "renamed replay", [RefuseProgram; 2]),
            (NewVersion, "renamed replay consent", [CopyIfRoom; 2]),
        ];
        for (program, words, expected) in table {
            assert_eq!(verdicts(program, words), expected, "{program:?}: {words}");
        }
    }
}
