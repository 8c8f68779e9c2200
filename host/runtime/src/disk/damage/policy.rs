//! Decides whether a node discards corrupt data.
//!
//! Other corruption needs no decision: a node can always rewrite a small file from its copies, and
//! drop log that its state covers.

use quorate_replicator::{NodeId, Voting};
use quorate_storage::DamagedCheckpoint;

/// What a node has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// The checkpoint of a group.
    Checkpoint(LogStart),
    /// Only the use of a checkpoint: a read has failed, but the file has since proved intact.
    Access,
    /// Perhaps a vote or an acknowledged entry. A running node has those in memory.
    Votes,
}

/// Where the log of a group begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogStart {
    FirstEntry,
    /// At a checkpoint whose index and members are still known, so the node can vote.
    KnownCheckpoint,
    UnknownCheckpoint,
}

/// What a node knows about the other members of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Peers {
    /// There are none, or they cannot send a snapshot that this node would trust.
    #[default]
    NoSource,
    /// They are members, but too few have answered.
    Unconfirmed,
    /// Enough of them for a snapshot have confirmed that they have the state.
    HaveState,
    /// They have the state, and form a quorum without this node.
    HaveQuorum,
}

/// The situation of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    /// Whether the node serves the state from its memory.
    pub(super) is_running: bool,
    pub(super) has_database: bool,
    /// Whether a running node has yet to read all its files since the finding.
    pub(super) awaits_scrub: bool,
    /// Whether a running node has asked its peers so recently that they may still answer.
    pub(super) awaits_peers: bool,
    /// Whether a running node is still repairing its log.
    pub(super) is_log_damaged: bool,
    /// Whether a running node could not store a new checkpoint beside the corrupt one.
    pub(super) lacks_room: bool,
    pub(super) peers: Peers,
}

/// What a node does. Among the actions for several findings, the greatest applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    /// Discard the checkpoint. A running node must be opened again for that.
    ReplaceCheckpoint,
    /// Keep serving, and let the operator choose the time of the interruption.
    AdviseRestart,
    /// Keep serving until this node and its peers have read their files.
    AwaitScrub,
    /// Keep serving until there is free space.
    AwaitRoom,
    /// Keep serving. A start may be unable to prove that the log has lost nothing.
    AdviseReplacement,
    /// Keep serving, because the state may exist nowhere else.
    AdviseExport,
    /// Discard all data, and join as an empty node.
    JoinAgain,
    /// Start no engine, and ask the peers whether they have a quorum.
    AwaitQuorum,
    /// Change nothing, and fail.
    Refuse,
}

pub(super) fn decide(finding: Finding, facts: Facts) -> Action {
    let Facts { is_running, has_database, is_log_damaged, lacks_room, peers, .. } = facts;
    let has_own_source = match finding {
        Finding::Checkpoint(log) => has_database || log == LogStart::FirstEntry,
        Finding::Access => true,
        Finding::Votes => false,
    };
    if is_running {
        let needs_answers = matches!(peers, Peers::Unconfirmed | Peers::HaveState)
            && (is_log_damaged || !has_own_source);
        return match peers {
            Peers::NoSource if !has_own_source => Action::AdviseExport,
            _ if facts.awaits_scrub || facts.awaits_peers && needs_answers => Action::AwaitScrub,
            Peers::HaveQuorum if is_log_damaged => Action::AdviseReplacement,
            _ if is_log_damaged => Action::AdviseExport,
            Peers::Unconfirmed if !has_own_source => Action::AdviseExport,
            _ if lacks_room => Action::AwaitRoom,
            Peers::HaveState if !has_own_source => Action::AdviseRestart,
            _ => Action::ReplaceCheckpoint,
        };
    }
    match (finding, peers) {
        _ if has_own_source => Action::ReplaceCheckpoint,
        (_, Peers::NoSource) => Action::Refuse,
        // The node cannot read its state, and the peers may need its vote before they can answer.
        (Finding::Checkpoint(LogStart::KnownCheckpoint), _) => Action::ReplaceCheckpoint,
        (_, Peers::HaveQuorum) => Action::JoinAgain,
        _ => Action::AwaitQuorum,
    }
}

impl From<&DamagedCheckpoint> for Finding {
    fn from(damaged: &DamagedCheckpoint) -> Self {
        Self::Checkpoint(match damaged.record {
            _ if damaged.has_whole_log => LogStart::FirstEntry,
            Some(_) => LogStart::KnownCheckpoint,
            None => LogStart::UnknownCheckpoint,
        })
    }
}

impl Peers {
    /// Weighs the voters that have confirmed an intact state.
    pub(super) fn weigh(
        voting: &Voting,
        may_lie: bool,
        has_confirmed: impl Fn(NodeId) -> bool,
    ) -> Self {
        if !includes_honest(voting.powers(), may_lie, &has_confirmed) {
            Self::Unconfirmed
        } else if voting.failures_tolerated(has_confirmed).is_none() {
            Self::HaveState
        } else {
            Self::HaveQuorum
        }
    }
}

/// Returns whether one of the voters that have answered must be honest.
pub(super) fn includes_honest(
    powers: &[(NodeId, u64)],
    may_lie: bool,
    has_answered: impl Fn(NodeId) -> bool,
) -> bool {
    let power = |(_, power): &(NodeId, u64)| u128::from(*power);
    let of_liars = if may_lie { powers.iter().map(power).sum::<u128>() / 3 } else { 0 };
    powers.iter().filter(|(node, _)| has_answered(*node)).map(power).sum::<u128>() > of_liars
}

#[cfg(test)]
mod tests {
    use super::Action::*;
    use super::*;

    #[test]
    fn node_gives_up_data_only_if_it_has_another_source() {
        let [whole, known, unknown] =
            [LogStart::FirstEntry, LogStart::KnownCheckpoint, LogStart::UnknownCheckpoint]
                .map(Finding::Checkpoint);
        let (stopped, replace, export) = (Facts::default(), ReplaceCheckpoint, AdviseExport);
        let running = Facts { is_running: true, ..stopped };
        let full = Facts { lacks_room: true, ..running };
        let mending = Facts { is_log_damaged: true, ..running };
        let unread = Facts { awaits_scrub: true, ..running };
        let asking = Facts { awaits_peers: true, ..running };
        let database = |facts| Facts { has_database: true, ..facts };
        let columns = [Peers::NoSource, Peers::Unconfirmed, Peers::HaveState, Peers::HaveQuorum];
        let rejoin = [Refuse, AwaitQuorum, AwaitQuorum, JoinAgain];
        for (finding, facts, expected) in [
            (whole, running, [replace; 4]),
            (known, running, [export, export, AdviseRestart, replace]),
            (known, database(running), [replace; 4]),
            (whole, full, [AwaitRoom; 4]),
            (known, full, [export, export, AwaitRoom, AwaitRoom]),
            (whole, mending, [export, export, export, AdviseReplacement]),
            (known, database(mending), [export, export, export, AdviseReplacement]),
            (whole, unread, [AwaitScrub; 4]),
            (known, unread, [export, AwaitScrub, AwaitScrub, AwaitScrub]),
            (whole, asking, [replace; 4]),
            (known, asking, [export, AwaitScrub, AwaitScrub, replace]),
            (Finding::Access, running, [replace; 4]),
            (whole, stopped, [replace; 4]),
            (known, stopped, [Refuse, replace, replace, replace]),
            (unknown, stopped, rejoin),
            (unknown, database(stopped), [replace; 4]),
            (Finding::Votes, stopped, rejoin),
            (Finding::Votes, database(stopped), rejoin),
        ] {
            let actions = columns.map(|peers| decide(finding, Facts { peers, ..facts }));
            assert_eq!(actions, expected, "{finding:?}, {facts:?}");
        }
    }

    #[test]
    fn confirmations_count_by_voting_power() {
        // The first voters confirm, and the last one asks.
        for (powers, quorum, may_lie, confirming, expected) in [
            (&[1][..], 1, false, 0, Peers::Unconfirmed),
            (&[1, 1], 2, false, 1, Peers::HaveState),
            (&[1, 1, 1], 2, false, 1, Peers::HaveState),
            (&[1, 1, 1], 2, false, 2, Peers::HaveQuorum),
            (&[1, 1, 1], 3, true, 1, Peers::Unconfirmed),
            (&[1, 1, 1], 3, true, 2, Peers::HaveState),
            (&[1, 1, 1, 1], 3, true, 2, Peers::HaveState),
            (&[1, 1, 1, 1], 3, true, 3, Peers::HaveQuorum),
            (&[1, 1, 1, 7], 7, true, 3, Peers::Unconfirmed),
            (&[7, 1, 1, 1], 7, true, 1, Peers::HaveQuorum),
        ] {
            let voting = Voting::new((1..).map(NodeId::new).zip(powers.iter().copied()), quorum);
            let peers = Peers::weigh(&voting, may_lie, |node| node.number() <= confirming);
            assert_eq!(peers, expected, "{confirming} of {powers:?}");
        }
    }
}
