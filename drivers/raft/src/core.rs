//! The core: a wrapper around tikv's `raft`. Only this module and its submodules use that crate.
//!
//! ```text
//!   inputs.rs: ticks, messages, proposals,  --> RawNode -->  ready.rs: writes, messages that wait
//!   durable writes, applied entries                          for them, deliveries
//! ```
//!
//! 1. A leader sends appends before they are durable locally. It counts itself towards the majority
//!    only once they are (Ongaro's thesis, 10.2.1).
//! 2. Every message waits until its term and vote are durable. Votes and acknowledgements wait for
//!    all earlier writes. Heartbeats wait for nothing else, so a slow disk does not silence a node.
//! 3. Entries are written before the state record that marks them committed.
//! 4. The core campaigns only when all its writes are durable, because a sole voter would win
//!    immediately.
//! 5. A node reports a membership change as committed only after it has persisted that fact.
//! 6. Nothing is encoded or decoded as protobuf: membership changes use this crate's encoding.

mod commit_notices;
mod conf;
mod election_timer;
mod elections;
mod entries;
mod error;
mod fetches;
#[cfg(test)]
pub(crate) mod fixture;
mod flow;
mod fork;
mod inputs;
mod lost_state;
mod messages;
mod progress;
mod proposals;
mod ready;
mod retention;
mod store;
mod wire;
mod writes;

use quorate_driver_api::{Entry, Index, Seq};
use quorate_replicator::planted;
pub(crate) use raft::eraftpb::Message as CoreMessage;
use raft::eraftpb::{HardState, Message};
use raft::{Config, RawNode, StateRole};

use self::commit_notices::CommitNotices;
use self::conf::conf_state;
use self::election_timer::ElectionTimer;
use self::entries::{committed_on_disk, core_entries, covered_entries};
pub(crate) use self::error::CoreError;
use self::fetches::Fetches;
pub(crate) use self::messages::{Summary, is_pre_vote_request, is_urgent, summarize};
#[cfg(test)]
pub(crate) use self::messages::{format_change, format_message};
pub(crate) use self::progress::{ReplicationProgress, ReplicationState};
use self::proposals::Proposals;
use self::store::Store;
pub(crate) use self::wire::{read_message, write_message};
use self::writes::Writes;
use crate::config::RaftConfig;
use crate::head::SnapshotHeader;
use crate::membership::{Mark, MarkCache, MemberEntry, Members, RaftId};
use crate::snapshots::{IncomingSnapshots, OutgoingSnapshots};
use crate::state_record::{Identity, StateRecord};
use crate::timing::Timing;

/// Maximum appends in flight to one follower. Their bytes have a separate limit.
const APPENDS_IN_FLIGHT: usize = 128;

/// Maximum bytes of entries that a follower holds without having applied them. It drops further
/// appends as if the network had lost them, and the leader resends them.
const BACKLOG_BYTES_MAX: u64 = 64 << 20;

pub(crate) struct Core {
    raw: RawNode<Store>,
    config: RaftConfig,
    timing: Timing,
    election_timer: ElectionTimer,
    writes: Writes,
    proposals: Proposals,
    commit_notices: CommitNotices,
    fetches: Fetches,
    flow: progress::Flow,
    incoming: IncomingSnapshots,
    outgoing: OutgoingSnapshots,
    /// The members as of `delivered`.
    members: Members,
    mark: MarkCache,
    /// The last index passed to the host.
    delivered: Index,
    /// The last index that the host has applied.
    applied: Index,
    /// The first index on disk. `raft` knows only the entries that were loaded at the start.
    log_first: Index,
    /// Number of read index requests that this node received as leader.
    read_requests: u64,
    /// The index at which this node was removed from the group, once known.
    removed_at: Option<Index>,
    /// For how many ticks this node has been leading.
    led_ticks: usize,
    /// For how many ticks this leader has been handing over.
    transfer_ticks: usize,
    /// Whether the host has lost its state, and waits for a snapshot.
    is_state_lost: bool,
    /// For how many more ticks the log may grow although the state is lost, because the leader
    /// cannot make a snapshot yet.
    postponed_ticks: u8,
    /// The candidate to which this node, which has lost its state, will hand over after winning the
    /// election in its place.
    successor: Option<RaftId>,
}

/// The output of a turn that the engine must process before it can pass it to the host. The engine
/// drains and reuses it.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    /// Messages in order, each with the write it waits for.
    pub(crate) messages: Vec<(Message, Seq)>,
    /// Snapshots to send: the receiver, the index, and the header.
    pub(crate) snapshots: Vec<(RaftId, Index, SnapshotHeader)>,
    /// Confirmed reads: the request id and the read index.
    pub(crate) reads: Vec<(Vec<u8>, Index)>,
    /// The indexes of delivered membership changes.
    pub(crate) changes: Vec<Index>,
}

/// The initial state of a core.
#[derive(Debug)]
pub(crate) struct CoreInit {
    pub(crate) record: StateRecord,
    /// The index of the checkpoint, or 0 if there is none.
    pub(crate) base: Index,
    /// The term and the members at `base`.
    pub(crate) mark: Mark,
    /// The first index of the log.
    pub(crate) first: Index,
    /// The log entries after the checkpoint, and any before it that the host has loaded.
    pub(crate) entries: Vec<Entry>,
    pub(crate) seed: u64,
}

impl CoreInit {
    /// Returns the state of a node that has just become a member.
    pub(crate) fn empty(identity: Identity, seed: u64) -> Self {
        let (mark, record) = (Mark::initial(&identity.founders), StateRecord::new(identity));
        Self { record, base: 0, mark, first: 1, entries: Vec::new(), seed }
    }
}

/// This node's role in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoreRole {
    Leader,
    Follower,
    Candidate,
}

impl std::fmt::Debug for Core {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Core")
            .field("raft_id", &self.id())
            .field("term", &self.term())
            .field("role", &self.role())
            .field("applied", &self.applied)
            .finish_non_exhaustive()
    }
}

impl Core {
    /// Creates the core from the stored state.
    ///
    /// # Errors
    ///
    /// Fails if another driver wrote the log, or if entries are missing.
    pub(crate) fn open(
        config: &RaftConfig,
        timing: Timing,
        init: CoreInit,
    ) -> Result<Self, CoreError> {
        let CoreInit { mut record, base, mark, first, mut entries, seed } = init;
        let id = record.identity.as_ref().map_or(0, |identity| identity.raft_id);
        let covered = entries.drain(..entries.partition_point(|entry| entry.index <= base));
        let covered = covered_entries((base, mark.term), covered.collect());
        let entries = core_entries(base, mark.term, entries)?;
        let last = base + entries.len() as u64;
        if record.commit > last {
            return Err(CoreError::CommittedEntriesLost { last, commit: record.commit });
        }
        record.commit = committed_on_disk(id, &record, base, &mark.members, &entries);
        let last_term = entries.last().map_or(mark.term, |entry| entry.term);
        if record.term < last_term {
            // The entries of a term reached the disk, but the term did not. This node therefore
            // sent no vote in that term.
            (record.term, record.vote) = (last_term, 0);
        }
        let mut hard = HardState::default();
        (hard.term, hard.vote, hard.commit) = (record.term, record.vote, record.commit);
        let writes = Writes::new(record, &entries);
        let mut store = Store::new((base, mark.term), hard, conf_state(&mark.members));
        store.prepend(covered);
        store.append(entries);
        let mut raw = raw_node(id, timing, config.append_bytes_max, base, store)?;
        Ok(Self {
            election_timer: ElectionTimer::new(timing, seed, &mut raw.raft),
            raw,
            config: config.clone(),
            timing,
            writes,
            proposals: Proposals::default(),
            commit_notices: CommitNotices::default(),
            fetches: Fetches::default(),
            incoming: IncomingSnapshots::default(),
            outgoing: OutgoingSnapshots::default(),
            mark: MarkCache::new(&mark, mark.encode()),
            members: mark.members,
            delivered: base,
            applied: base,
            log_first: first,
            read_requests: 0,
            removed_at: None,
            flow: progress::Flow::default(),
            led_ticks: 0,
            transfer_ticks: 0,
            is_state_lost: false,
            postponed_ticks: 0,
            successor: None,
        })
    }

    pub(crate) fn id(&self) -> RaftId {
        self.raw.raft.id
    }

    pub(crate) const fn timing(&self) -> Timing {
        self.timing
    }

    pub(crate) fn term(&self) -> u64 {
        self.raw.raft.term
    }

    pub(crate) fn role(&self) -> CoreRole {
        match self.raw.raft.state {
            StateRole::Leader => CoreRole::Leader,
            StateRole::Follower => CoreRole::Follower,
            StateRole::Candidate | StateRole::PreCandidate => CoreRole::Candidate,
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub(crate) fn leader(&self) -> Option<RaftId> {
        let leader = self.raw.raft.leader_id;
        (leader != 0).then_some(leader)
    }

    pub(crate) fn committed(&self) -> Index {
        self.raw.raft.raft_log.committed
    }

    pub(crate) fn last_index(&self) -> Index {
        self.raw.raft.raft_log.last_index()
    }

    pub(crate) const fn members(&self) -> &Members {
        &self.members
    }

    /// Returns all members except this node.
    pub(crate) fn other_members(&self) -> impl Iterator<Item = &MemberEntry> {
        self.members.list().iter().filter(|member| member.raft_id != self.id())
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.members.voters().any(|voter| voter.raft_id == self.id())
    }

    pub(crate) const fn removed_at(&self) -> Option<Index> {
        self.removed_at
    }

    pub(crate) fn identity(&self) -> Option<&Identity> {
        self.writes.identity()
    }

    /// Returns the write that covers this node's identity, term and vote, and the commit of the
    /// last membership change.
    pub(crate) const fn state_seq(&self) -> Seq {
        self.writes.state_seq()
    }

    /// Returns whether an entry of the current term is committed. Only then does a leader know all
    /// committed entries.
    pub(crate) fn has_committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// Returns the target of a running leadership transfer.
    pub(crate) fn transferee(&self) -> Option<RaftId> {
        self.raw.raft.lead_transferee
    }

    /// Returns whether the log may hold an unapplied membership change.
    pub(crate) fn change_is_pending(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// Returns whether a majority of the voters has persisted that the last membership change is
    /// committed. The removed members are then no longer needed.
    ///
    /// `has_confirmed` selects the voters that have reported this in a hello.
    pub(crate) fn is_change_durable(&self, has_confirmed: impl Fn(RaftId) -> bool) -> bool {
        // A follower persists the commit of a change before it reports that commit index.
        let has_reported = |raft_id| {
            let progress = self.progress(raft_id);
            progress.is_some_and(|progress| progress.committed >= self.members.changed_at())
        };
        self.writes.is_state_durable()
            && !self.members.is_joint()
            && self.is_majority(|voter| has_confirmed(voter.raft_id) || has_reported(voter.raft_id))
    }

    /// Returns a member's progress, or `None` unless this node is the leader.
    pub(crate) fn progress(&self, raft_id: RaftId) -> Option<ReplicationProgress> {
        ReplicationProgress::of(&self.raw.raft, raft_id)
    }

    /// Returns whether all entries are committed and applied, no membership change is running, and
    /// a majority is reachable. On a leader, every reachable member must also be up to date.
    pub(crate) fn is_idle(&self, is_reachable: impl Fn(&MemberEntry) -> bool) -> bool {
        let last = self.last_index();
        let is_up_to_date = |member: &MemberEntry| {
            let progress = self.progress(member.raft_id);
            progress.is_some_and(|progress| progress.is_streaming() && progress.matched == last)
        };
        self.writes.is_idle()
            && !self.is_state_lost
            && self.proposals.is_queue_empty()
            && self.fetches.is_empty()
            && (self.committed(), self.applied) == (last, last)
            && !self.members.is_joint()
            && self.members.pending_learner().is_none()
            && self.is_majority(&is_reachable)
            && (!self.is_leader()
                || self.other_members().filter(|member| is_reachable(member)).all(is_up_to_date))
    }

    /// Returns whether a member has reported the leader's commit index.
    pub(crate) fn has_reported_commit(&self, raft_id: RaftId) -> bool {
        self.progress(raft_id).is_some_and(|progress| progress.committed == self.committed())
    }

    /// Returns whether this node and the members selected by `counts` are a majority of the voters.
    pub(crate) fn is_majority(&self, counts: impl Fn(&MemberEntry) -> bool) -> bool {
        let selected =
            self.members.voters().filter(|voter| voter.raft_id == self.id() || counts(voter));
        selected.count() * 2 > self.members.voters().count()
    }

    fn store(&self) -> &Store {
        self.raw.raft.store()
    }
}

fn raw_node(
    id: RaftId,
    timing: Timing,
    append_bytes_max: usize,
    applied: Index,
    store: Store,
) -> Result<RawNode<Store>, CoreError> {
    let check_quorum = true;
    planted!(DeafLeads, check_quorum = false);
    let config = Config {
        id,
        election_tick: timing.election_ticks,
        max_election_tick: election_timer::ticks_bound(timing),
        heartbeat_tick: timing.heartbeat_ticks,
        applied,
        max_size_per_msg: append_bytes_max as u64,
        max_inflight_msgs: APPENDS_IN_FLIGHT,
        check_quorum,
        pre_vote: true,
        // See `commit_notices`. `raft` still broadcasts the commit of a membership change.
        skip_bcast_commit: true,
        ..Config::default()
    };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut raw = RawNode::new(&config, store, &logger).map_err(Box::new)?;
    // Only a leader needs these buffers, and it allocates new ones.
    raw.raft.maybe_free_inflight_buffers();
    Ok(raw)
}
