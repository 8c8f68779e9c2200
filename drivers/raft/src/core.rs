//! The wrapper around tikv's `raft`. Only this module and its submodules use that crate.
//!
//! ```text
//!   tick, receive, propose,  ---> RawNode ---> ready: writes, messages that wait for them,
//!   persisted, applied                         deliveries
//! ```
//!
//! 1. A leader sends appends before they are durable locally. It counts itself towards the majority
//!    only once they are (Ongaro's thesis, 10.2.1).
//! 2. Every message waits until its term and vote are durable. Votes and acknowledgements wait for
//!    all earlier writes.
//! 3. Entries are written before the state record that marks them committed.
//! 4. The core campaigns only when all its writes are durable, because a sole voter would win
//!    immediately.
//! 5. A node reports a membership change as committed only after it has persisted that fact.
//! 6. Nothing is encoded or decoded as protobuf: membership changes use this crate's encoding.

mod changes;
mod entries;
mod inputs;
mod messages;
mod ready;
mod store;
pub(crate) mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{Now, Placed};
use quorate_replicator::planted;
use quorate_storage::{Entry, Index, Seq};
pub(crate) use raft::eraftpb::Message as CoreMessage;
use raft::eraftpb::{Entry as CoreEntry, HardState, Message};
use raft::storage::GetEntriesContext;
use raft::{Config, ProgressState, RawNode, StateRole};

use self::changes::conf_state;
use self::entries::{committed_on_disk, core_entries, is_change};
pub(crate) use self::messages::{Summary, read_message, summarize, write_message};
#[cfg(test)]
pub(crate) use self::messages::{format_change, format_message};
use self::store::Store;
use crate::config::{RaftConfig, Timing};
use crate::membership::{Change, Mark, MemberEntry, Members};
use crate::state_record::StateRecord;

/// Maximum bytes of entries in one append. A single entry may exceed it.
const APPEND_BYTES_MAX: u64 = 1 << 20;

/// Maximum appends in flight to one follower. Their bytes have a separate limit.
const APPENDS_IN_FLIGHT: usize = 128;

/// Maximum bytes of entries that are not yet durable or applied. Further appends are dropped as if
/// the network had lost them, and the leader resends them.
const BACKLOG_BYTES_MAX: u64 = 64 << 20;

/// Maximum number of followers that share one log read.
const FETCH_SHARED_BY: usize = 16;

/// A learner has caught up when its lag is within both limits: about one turn's worth of entries.
const CAUGHT_UP_ENTRIES: u64 = 64;
const CAUGHT_UP_BYTES: u64 = 1 << 20;

pub(crate) struct Core {
    raw: RawNode<Store>,
    timing: Timing,
    election_timeout: Duration,
    inflight_bytes: usize,
    cache_bytes: u64,
    retention: Retention,
    random: fastrand::Rng,
    /// The randomized election timeout, in ticks.
    drawn: usize,
    seen: (u64, StateRole),
    /// Ready states whose writes are not yet durable.
    persisting: VecDeque<Persisting>,
    durable: Seq,
    /// The last write of a term, a vote, or the commit of a membership change.
    state_seq: Seq,
    /// Membership changes in the log that are not yet stored as committed.
    undecided_changes: VecDeque<Index>,
    /// The last write that requested a flush.
    flush_seq: Seq,
    stored: StateRecord,
    /// Proposals of this turn.
    pending: Vec<CoreEntry>,
    /// Local proposals that are in the log but not committed, with their sizes.
    proposed: VecDeque<(Placed, usize)>,
    proposed_bytes: usize,
    delivered: Index,
    applied: Index,
    /// The first index on disk. `raft` does not know the entries before its initial checkpoint.
    log_first: Index,
    /// Number of read index requests that this node received as leader.
    read_requests: u64,
    members: Members,
    mark: (u64, Index, Bytes),
    /// Members that are receiving a snapshot or may not have installed it yet, with the snapshot's
    /// index and the bytes written when it was sent.
    restoring: BTreeMap<u64, (Index, u64)>,
    /// A staged snapshot, until the core accepts or ignores it.
    staged: Option<(Index, Bytes, Members)>,
    /// The snapshot being installed. It becomes the checkpoint afterwards.
    installing: Option<(Index, Mark)>,
    fetches: BTreeMap<u64, InFlightFetch>,
    fetched: u64,
    /// Whether this node stepped down because its disk stalled.
    stepped_down_for_disk: bool,
}

/// Bytes of log retained for lagging followers.
#[derive(Clone, Copy, Debug)]
struct Retention {
    idle: u64,
    streaming: u64,
}

#[derive(Debug)]
struct Persisting {
    seq: Seq,
    number: u64,
    since: Now,
    /// Whether this ready requires a flush.
    must: bool,
}

#[derive(Debug)]
struct InFlightFetch {
    from: Index,
    contexts: Vec<GetEntriesContext>,
}

/// The output of a turn, apart from writes and deliveries.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    /// Messages by raft id, in order, each with the write it waits for.
    pub(crate) messages: Vec<(Message, Seq)>,
    /// Snapshots to send: the receiver's raft id, the index, and the header.
    pub(crate) snapshots: Vec<(u64, Index, wire::SnapshotHead)>,
    /// Confirmed reads: the request name and the read index.
    pub(crate) reads: Vec<(Vec<u8>, Index)>,
    /// Delivered membership changes.
    pub(crate) changes: Vec<(Index, Change)>,
}

/// The initial state of a core.
#[derive(Debug)]
pub(crate) struct CoreInit {
    pub(crate) stored: StateRecord,
    /// The index of the checkpoint, or 0 if there is none.
    pub(crate) base: Index,
    pub(crate) mark: Mark,
    /// The first index of the log.
    pub(crate) first: Index,
    /// The log entries after the checkpoint.
    pub(crate) entries: Vec<Entry>,
    pub(crate) seed: u64,
}

/// A member's replication progress, as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    pub(crate) matched: Index,
    pub(crate) state: ReplicationState,
    pub(crate) active: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicationState {
    Probing,
    Replicating,
    Full,
    Snapshot(Index),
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
            .field("raft", &self.id())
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
    ) -> Result<Self, String> {
        let CoreInit { mut stored, base, mark, first, entries, seed } = init;
        let Mark { term: base_term, members } = mark;
        let id = stored.identity.as_ref().map_or(0, |identity| identity.raft_id);
        let entries = core_entries(base, base_term, entries)?;
        let last = base + entries.len() as u64;
        if stored.commit > last {
            return Err(format!(
                "the log ends at index {last}, but the commit index is {}: entries are lost. Run \
                 `quorate verify`; if the disk lost them, remove this node and add it again with \
                 an empty directory",
                stored.commit
            ));
        }
        stored.commit = committed_on_disk(id, &stored, base, &members, &entries);
        let undecided = entries.iter().filter(|entry| entry.index > stored.commit);
        let undecided_changes = undecided.filter(|entry| is_change(entry)).map(|entry| entry.index);
        let undecided_changes = undecided_changes.collect();
        let last_term = entries.last().map_or(base_term, |entry| entry.term);
        if stored.term < last_term {
            // The entries of a term reached the disk, but the term did not. This node therefore
            // sent no vote in that term.
            (stored.term, stored.vote) = (last_term, 0);
        }
        let mut hard = HardState::default();
        (hard.term, hard.vote, hard.commit) = (stored.term, stored.vote, stored.commit);
        let mut store = Store::new((base, base_term), hard, conf_state(&members));
        store.append(entries);
        let check_quorum = true;
        planted!(DeafLeads, check_quorum = false);
        let core_config = Config {
            id,
            election_tick: timing.election,
            heartbeat_tick: timing.heartbeat,
            applied: base,
            max_size_per_msg: APPEND_BYTES_MAX,
            max_inflight_msgs: APPENDS_IN_FLIGHT,
            check_quorum,
            pre_vote: true,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut raw = RawNode::new(&core_config, store, &logger)
            .map_err(|problem| format!("cannot start the Raft core: {problem}"))?;
        // Only a leader needs these buffers, and it allocates new ones.
        raw.raft.maybe_free_inflight_buffers();
        let seen = (raw.raft.term, raw.raft.state);
        let mut core = Self {
            raw,
            timing,
            election_timeout: config.election_timeout,
            inflight_bytes: config.inflight_bytes,
            cache_bytes: config.cache_bytes as u64,
            retention: Retention {
                idle: config.catch_up_bytes,
                streaming: config.snapshot_catch_up_bytes,
            },
            random: fastrand::Rng::with_seed(seed),
            drawn: 0,
            seen,
            persisting: VecDeque::new(),
            durable: 0,
            state_seq: 0,
            undecided_changes,
            flush_seq: 0,
            stored,
            pending: Vec::new(),
            proposed: VecDeque::new(),
            proposed_bytes: 0,
            delivered: base,
            applied: base,
            log_first: first,
            read_requests: 0,
            mark: (base_term, members.changed_at(), Bytes::new()),
            members,
            restoring: BTreeMap::new(),
            staged: None,
            installing: None,
            fetches: BTreeMap::new(),
            fetched: 0,
            stepped_down_for_disk: false,
        };
        core.mark.2 = Mark { term: base_term, members: core.members.clone() }.encode();
        core.draw();
        Ok(core)
    }

    // ----- Accessors

    pub(crate) fn id(&self) -> u64 {
        self.raw.raft.id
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

    pub(crate) fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// The raft id of the leader, if it is known.
    pub(crate) fn leader(&self) -> Option<u64> {
        let leader = self.raw.raft.leader_id;
        (leader != 0).then_some(leader)
    }

    pub(crate) fn committed(&self) -> Index {
        self.raw.raft.raft_log.committed
    }

    pub(crate) fn last(&self) -> Index {
        self.raw.raft.raft_log.last_index()
    }

    pub(crate) const fn members(&self) -> &Members {
        &self.members
    }

    pub(crate) const fn stored(&self) -> &StateRecord {
        &self.stored
    }

    /// Returns a write that covers this node's identity and the last committed membership change.
    pub(crate) const fn identity_seq(&self) -> Seq {
        self.state_seq
    }

    /// Returns whether an entry of the current term is committed. Only then does a leader know all
    /// committed entries.
    pub(crate) fn has_committed_in_term(&self) -> bool {
        self.raw.raft.commit_to_current_term()
    }

    /// Returns whether an entry of the current term is applied locally, and so all earlier ones.
    pub(crate) fn has_taken_over(&self) -> bool {
        self.store().term_of(self.applied) == Some(self.term())
    }

    /// Returns the raft id of the target of a leadership transfer.
    pub(crate) fn transferee(&self) -> Option<u64> {
        self.raw.raft.lead_transferee
    }

    pub(crate) const fn stepped_down_for_disk(&self) -> bool {
        self.stepped_down_for_disk
    }

    /// Returns whether the log may hold an unapplied membership change.
    pub(crate) fn change_is_pending(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// Returns whether a majority of the voters has persisted that the last change is committed.
    ///
    /// The removed members are then no longer needed. `confirmed` selects the voters that have
    /// reported this explicitly.
    pub(crate) fn change_is_settled(&self, confirmed: impl Fn(u64) -> bool) -> bool {
        let changed_at = self.members.changed_at();
        let here = self.state_seq <= self.durable;
        let knows = |raft_id: u64| {
            // A follower persists the commit of a change before it reports that commit index.
            let progress = self.raw.raft.prs().get(raft_id).filter(|_| self.leads());
            raft_id == self.id()
                || confirmed(raft_id)
                || progress.is_some_and(|p| p.committed_index >= changed_at)
        };
        let voters = self.members.voters();
        here && !self.members.is_joint()
            && voters.filter(|member| knows(member.raft_id)).count() * 2
                > self.members.voters().count()
    }

    /// Returns a member's progress, or `None` unless this node is the leader.
    pub(crate) fn progress(&self, raft_id: u64) -> Option<Progress> {
        let raft_id = self.raw.raft.prs().get(raft_id).filter(|_| self.leads())?;
        let state = match raft_id.state {
            ProgressState::Probe => ReplicationState::Probing,
            ProgressState::Replicate if raft_id.ins.full() => ReplicationState::Full,
            ProgressState::Replicate => ReplicationState::Replicating,
            ProgressState::Snapshot => ReplicationState::Snapshot(raft_id.pending_snapshot),
        };
        Some(Progress { matched: raft_id.matched, state, active: raft_id.recent_active })
    }

    /// Returns whether a learner's lag is small enough for it to vote without delaying commits.
    pub(crate) fn has_caught_up(&self, raft_id: u64) -> bool {
        self.progress(raft_id).is_some_and(|progress| {
            progress.active
                && matches!(progress.state, ReplicationState::Replicating | ReplicationState::Full)
                && self.last() - progress.matched <= CAUGHT_UP_ENTRIES
                && self.store().bytes_after(progress.matched) <= CAUGHT_UP_BYTES
        })
    }

    /// Returns whether the group is idle: all entries are committed and applied. On a leader, every
    /// member selected by `counts` must also have them and know the commit index.
    pub(crate) fn is_quiet(&self, counts: impl Fn(&MemberEntry) -> bool) -> bool {
        let last = self.last();
        let here = self.persisting.is_empty()
            && self.pending.is_empty()
            && self.fetches.is_empty()
            && (self.committed(), self.applied) == (last, last);
        let settled = |member: &MemberEntry| {
            let progress = self.raw.raft.prs().get(member.raft_id);
            progress.is_some_and(|progress| {
                progress.state == ProgressState::Replicate
                    && progress.recent_active
                    && (progress.matched, progress.committed_index) == (last, last)
            })
        };
        let others = || self.members.list().iter().filter(|member| member.raft_id != self.id());
        here && !self.members.is_joint()
            && self.members.pending_learner().is_none()
            && self.is_majority(&counts)
            && (!self.leads() || others().filter(|member| counts(member)).all(settled))
    }

    /// Returns whether this node and the members selected by `counts` are a majority of the voters.
    pub(crate) fn is_majority(&self, counts: impl Fn(&MemberEntry) -> bool) -> bool {
        let voters =
            self.members.voters().filter(|member| member.raft_id == self.id() || counts(member));
        voters.count() * 2 > self.members.voters().count()
    }

    /// Frees the memory that only a busy group needs.
    pub(crate) fn shrink(&mut self) {
        self.raw.raft.maybe_free_inflight_buffers();
        let settled = self.applied.min(self.raw.raft.raft_log.persisted);
        self.raw.mut_store().shrink(settled);
    }

    /// Makes a waking leader send heartbeats, and gives the followers a full timeout to respond.
    pub(crate) fn resume_heartbeats(&mut self) {
        if self.leads() {
            self.raw.raft.election_elapsed = 0;
            self.raw.ping();
        }
    }

    /// Returns the number and the bytes of the leader's uncommitted batches.
    pub(crate) fn undecided(&self) -> (usize, usize) {
        (self.proposed.len(), self.proposed_bytes)
    }

    fn store(&self) -> &Store {
        self.raw.raft.store()
    }
}
