//! Deliberate bugs, compiled into a special build to show that the simulator finds them.
//!
//! ```text
//!   tests/planted/run:
//!       product code --is_planted()?--> this crate <--plant()-- simulator
//!   any other build:
//!       no hooks, and no dependency on this crate
//! ```
//!
//! A hook is one `planted!` statement at the site of the bug. It has no effect until the bug is
//! planted, and then affects only the thread that planted it.

use std::cell::Cell;

/// The expansion of `planted!`, which has two forms:
///
/// - `planted!(Bug, name = value)` shadows the variable `name` with `value`.
/// - `planted!(Bug, action)` evaluates `action`, for example `return`.
#[macro_export]
macro_rules! hook {
    ($bug:ident, $name:ident = $value:expr $(,)?) => {
        let $name = if $crate::Bug::$bug.is_planted() { $value } else { $name };
    };
    ($bug:ident, $action:expr $(,)?) => {
        if $crate::Bug::$bug.is_planted() {
            $action;
        }
    };
}

/// The kind of simulation that exposes a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A single node.
    Local,
    /// A Raft cluster.
    Cluster,
    /// A Raft cluster whose clients use locks.
    Locks,
    /// A Raft cluster whose clients use event streams.
    Events,
    /// A single node whose state machine has a database.
    LocalDatabase,
    /// A Raft cluster whose state machines have databases.
    Databases,
    /// A Raft cluster that forms and heals itself.
    Forming,
    /// A cluster of validators running the named scenario.
    Validators(&'static str),
    /// Several groups between which namespaces move.
    Moves,
    /// Raft nodes whose application makes mistakes.
    Mistakes,
    /// Validators whose application makes mistakes.
    ValidatorMistakes,
    /// Raft nodes with damaged files.
    Damage,
    /// Validators with damaged files.
    ValidatorDamage,
    /// Raft nodes that keep frames.
    Frames,
}

macro_rules! bugs {
    ($(
        $bug:ident, $name:literal, $($subject:ident $(($scenario:literal))?)|+, $words:literal;
    )*) => {
        /// A bug that can be planted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Bug {
            $(#[doc = $words] $bug,)*
        }

        impl Bug {
            /// All bugs.
            pub const ALL: &[Self] = &[$(Self::$bug,)*];

            /// Returns the name of the bug on the command line.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$bug => $name,)* }
            }

            /// Returns the kinds of simulation that must each expose the bug.
            pub const fn subjects(self) -> &'static [Subject] {
                match self { $(Self::$bug => &[$(Subject::$subject $(($scenario))?),+],)* }
            }

            /// Returns a description of the bug.
            pub const fn words(self) -> &'static str {
                match self { $(Self::$bug => $words,)* }
            }
        }
    };
}

bugs! {
    // The log.
    TornTailIsDamage, "torn-tail-is-damage", Local,
        "a torn log tail is reported as corruption";
    DamageIsTornTail, "damage-is-torn-tail", Cluster,
        "corruption is mistaken for a torn log tail and truncated";
    LastBlockTrusted, "last-block-trusted", Local,
        "opening the log does not rewrite its last block";
    SyncRetried, "sync-retried", Local, "a failed flush is tried again";
    // Checkpoints.
    IndexBeforeData, "index-before-data", Local,
        "the index of a checkpoint is stored before its data";
    ChangeNotStored, "change-not-stored", Local, "a removed key stays in the next checkpoint";
    // The local engine.
    AnsweredUnsynced, "answered-unsynced", Local,
        "a single node answers before its write is durable";
    // The host core.
    DeliveredEarly, "delivered-early", Local,
        "a committed batch is applied before its write is durable";
    HeldSendsGoEarly, "held-sends-go-early", Cluster,
        "messages are sent before the writes that they depend on are durable";
    AppliedTwice, "applied-twice", Local | Cluster | Validators("swarm"),
        "a repeated frame is applied again";
    IdReused, "id-reused", Local, "a different payload with the same id counts as a duplicate";
    SessionsNotStored, "sessions-not-stored", Local, "checkpoints lack the sessions";
    SerialsNotStored, "serials-not-stored", Local,
        "checkpoints lack the decided serials of sessions";
    OldestRefused, "oldest-refused", Local, "a full session has no room for its oldest open serial";
    SkipsForgotten, "skips-forgotten", Local,
        "subscribers that read the log receive repeated frames";
    UseForgotten, "use-forgotten", Cluster, "a session ends while it is in use";
    ExpiredEarly, "expired-early", Cluster, "a frame expires one second early";
    NeverDue, "never-due", Cluster, "nothing expires in an idle group";
    QuietTimeForgotten, "quiet-time-forgotten", Cluster,
        "a restart forgets the time since the last write";
    SentOnTooFar, "sent-on-too-far", Cluster,
        "a subscriber must resume from the checkpoint although the log still has its frames";
    KeptEndsLate, "kept-ends-late", Frames,
        "a read of kept frames claims to cover the batch after the checkpoint";
    LogResumesEarly, "log-resumes-early", Frames,
        "after the kept frames, a subscriber reads the last of their batches again";
    RecoveryTrustsTail, "recovery-trusts-tail", Frames,
        "after a recovery, a cursor within the undecided entries stays valid";
    LogTimeBack, "log-time-back", Cluster, "log time follows the clock of the proposer";
    LogTimeNotRestored, "log-time-not-restored", Local,
        "log time is not restored from a checkpoint";
    TrimmedTooFar, "trimmed-too-far", Local, "the log is trimmed beyond the checkpoint";
    ReadAtApplied, "read-at-applied", Cluster | Validators("swarm"),
        "a linearizable read does not wait";
    SubscriptionGap, "subscription-gap", Cluster,
        "subscribers do not learn that a snapshot replaced frames";
    GivenAgain, "given-again", Local, "a new subscription repeats the last batch";
    OtherBatch, "other-batch", Cluster,
        "a node mistakes another leader's batch for its own at the same index";
    RefusedUnknown, "refused-unknown", Cluster,
        "a frame is reported as rejected while another node may still have it";
    ChangesLeftBehind, "changes-left-behind", Local,
        "a driver switch copies the checkpoint without later changes";
    // State machines that work in jobs, and their databases.
    SessionsNotCommitted, "sessions-not-committed", LocalDatabase,
        "a database commits commands without their sessions";
    SkipsNotCommitted, "skips-not-committed", LocalDatabase,
        "a database does not record which frames were repeats";
    TrimmedUnflushed, "trimmed-unflushed", LocalDatabase,
        "the log is trimmed beyond what the database has flushed";
    SessionsNotInstalled, "sessions-not-installed", Databases,
        "a database installs a snapshot without its sessions";
    LookupDuringJob, "lookup-during-job", LocalDatabase,
        "a node looks up a decision while a job has the sessions";
    SnapshotNotRequested, "snapshot-not-requested", Databases,
        "a node that has lost its database does not ask for a snapshot";
    // The Raft driver.
    VoteNotSynced, "vote-not-synced", Cluster, "a vote is sent before it is durable";
    TermNotStored, "term-not-stored", Cluster, "term and vote are not stored";
    AckNotSynced, "ack-not-synced", Cluster, "a follower acknowledges entries that are not durable";
    LeaderNotSynced, "leader-not-synced", Cluster,
        "a leader counts its own copy before it is durable";
    OldTermCounted, "old-term-counted", Cluster,
        "a leader commits entries of an earlier term by counting copies";
    NoReadBarrier, "no-read-barrier", Cluster,
        "a new leader serves reads before it knows all committed entries";
    ReadOnLease, "read-on-lease", Cluster,
        "a leader serves reads without confirming its leadership";
    ReadsAskedOnce, "reads-asked-once", Cluster, "a lost read request is not repeated";
    DeafLeads, "deaf-leads", Cluster, "a leader that receives no messages continues to lead";
    HintTrusted, "hint-trusted", Cluster, "a follower with a hint skips the pre-vote";
    ChangeToldEarly, "change-told-early", Cluster,
        "a membership change is confirmed before a majority has stored it";
    OldMembersStored, "old-members-stored", Cluster,
        "checkpoints store the founding members instead of the current ones";
    WipedRejoins, "wiped-rejoins", Cluster,
        "a node that lost its disk votes under its old identity";
    SnapshotWithoutReset, "snapshot-without-reset", Cluster,
        "a snapshot is installed without resetting the log";
    NeverCut, "never-cut", Cluster, "the log keeps replaced entries";
    NeverWakes, "never-wakes", Cluster, "an idle group does not wake up";
    FoundsWithSome, "founds-with-some", Forming,
        "the founders that reach each other found a cluster without the others";
    ReplacesAnswering, "replaces-answering", Forming,
        "a spare replaces a voter that still answers";
    // The quorum driver.
    WordsNotSynced, "words-not-synced", Validators("swarm"),
        "votes and proposals are sent before they are durable";
    CandidateNotKept, "candidate-not-kept", Validators("swarm"),
        "a validator votes for a batch that it has not stored";
    JournalNotReplayed, "journal-not-replayed", Validators("blackouts"),
        "the votes in the journal are ignored at the start";
    HalfIsQuorum, "half-is-quorum", Validators("swarm"),
        "half of the votes form a quorum despite Byzantine faults";
    VotesUnverified, "votes-unverified", Validators("forge"),
        "signatures of votes are not verified";
    HeightsUnverified, "heights-unverified", Validators("lying-peer"),
        "heights are accepted without a valid certificate";
    SnapshotUnvouched, "snapshot-unvouched", Validators("lying-peer"),
        "a snapshot is installed with too few attestations";
    CandidatesUnjudged, "candidates-unjudged", Validators("invalid"),
        "validators vote for invalid batches";
    LogTimeUnjudged, "log-time-unjudged", Validators("far-future"),
        "validators vote for batches with any later time";
    WipedVotesAtOnce, "wiped-votes-at-once", Validators("lost-disks"),
        "a validator that lost its disk votes at heights where it may have voted";
    LiarListsMembers, "liar-lists-members", Validators("forge"),
        "a validator connects to the members that one peer lists";
    LiarAdministers, "liar-administers", Validators("forge"),
        "a validator executes the admin requests of a peer";
    ChangeTooEarly, "change-too-early", Validators("changes"),
        "changed validators are active one height early";
    LockIgnored, "lock-ignored", Validators("hidden-lock"),
        "a locked validator votes for another batch";
    ReadAlone, "read-alone", Validators("swarm"),
        "a validator serves reads without asking the others";
    WaitsForSilent, "waits-for-silent", Validators("silent"),
        "the validators wait for a silent proposer forever";
    // The key-value store.
    DeadlineKept, "deadline-kept", Local, "a key that is set again keeps its old expiry";
    RefusedKept, "refused-kept", Local, "a refused operation is not undone";
    CompareIgnored, "compare-ignored", Cluster,
        "a write happens although its condition does not hold";
    // Moves.
    FencedWithinBatch, "fenced-within-batch", Moves,
        "a fence takes effect before the other frames of its batch";
    UnfencedEarly, "unfenced-early", Moves, "a source serves again before the target has declined";
    PageAfterDecline, "page-after-decline", Moves, "a late page revives a cancelled move";
    PlacementNotStored, "placement-not-stored", Moves, "checkpoints lack the steps of a move";
    ClockLeftBehind, "clock-left-behind", Moves,
        "a moved namespace takes the log time of its new group";
    UnknownFollowsMove, "unknown-follows-move", Moves,
        "a frame with an unknown outcome is repeated in the new group";
    ReadFromOldGroup, "read-from-old-group", Moves,
        "a read trusts a fenced group without asking the target";
    RouteNotConfirmed, "route-not-confirmed", Moves,
        "a read does not notice a move that its barrier reveals";
    MoveWakesNobody, "move-wakes-nobody", Moves, "watchers keep waiting in the old group";
    // Mistakes of the application.
    OwnHashConfirmed, "own-hash-confirmed", Mistakes,
        "a leader logs its history hash without a majority";
    TieIgnored, "tie-ignored", Mistakes, "nodes serve although their histories differ";
    UnconfirmedStored, "unconfirmed-stored", Mistakes,
        "a state that no majority has confirmed becomes a checkpoint";
    OutvotingForgotten, "outvoting-forgotten", Mistakes,
        "a node with a wrong value serves again after a restart";
    CopyOutvotes, "copy-outvotes", Mistakes,
        "a wrong node and the receiver of its snapshot outvote the right one";
    TieSpreads, "tie-spreads", Mistakes, "values without a majority are sent in a snapshot";
    SkippedWithoutAll, "skipped-without-all", Mistakes,
        "a command is skipped while a member is down";
    ReplayTakenForFirst, "replay-taken-for-first", Mistakes,
        "an acknowledged command is skipped, because its replay panics";
    OneCompletedStops, "one-completed-stops", ValidatorMistakes,
        "a halted validator stops on the word of one peer";
    PromiseForgotten, "promise-forgotten", ValidatorMistakes,
        "a corrected program runs a command that its node has promised to skip";
    RewindKeepsWrites, "rewind-keeps-writes", Mistakes | ValidatorMistakes,
        "a rewind keeps what the job that panicked has written to the database";
    // Damaged files.
    WatermarkIgnored, "watermark-ignored", Damage,
        "a node votes although the end of its log is lost";
    UncoveredBlocksSkipped, "uncovered-blocks-skipped", Damage,
        "a node that has found damage starts without the proof that it has all entries";
    QuorumNotAwaited, "quorum-not-awaited", Damage,
        "a damaged node gives up its data although its cluster has no quorum";
    OpenHeightRefusesSnapshot, "open-height-refuses-snapshot", ValidatorDamage,
        "a validator without a state ignores the snapshot while it has votes at the next height";
    // Watches.
    ExpiryWakesNobody, "expiry-wakes-nobody", Cluster, "an expiring key does not wake its watchers";
    RestOfRevisionSkipped, "rest-of-revision-skipped", Cluster,
        "a watch that resumes within a transaction skips its other changes";
    // Cold namespaces.
    CooledWhileJournaled, "cooled-while-journaled", Local,
        "a namespace moves to disk before its writes are in a checkpoint";
    // Locks.
    TokenRepeated, "token-repeated", Locks, "a grant may get the token of the grant before it";
    StaleTokenHolds, "stale-token-holds", Locks, "an earlier holder can renew and release a lock";
    PriorityIgnored, "priority-ignored", Locks, "waiters are queued in the order of arrival only";
    WaiterNotKeptAlive, "waiter-not-kept-alive", Locks,
        "a keep-alive does not extend the queue positions of its lease";
    // Events.
    RestOfAppendSkipped, "rest-of-append-skipped", Events,
        "a reader that resumes within an append skips its other events";
    SubscriberNotWoken, "subscriber-not-woken", Events, "an append does not wake its subscribers";
    ArchivedUnread, "archived-unread", Events,
        "a stream is archived before a consumer group has handled it";
    DeletionUnreported, "deletion-unreported", Events,
        "readers do not learn that events were deleted before they got them";
}

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

impl Bug {
    /// Returns whether this bug is planted on the current thread.
    pub fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    /// Plants this bug on the current thread until the returned guard is dropped.
    #[must_use = "dropping the guard removes the bug"]
    pub fn plant(self) -> Planted {
        PLANTED.set(Some(self));
        Planted(())
    }
}

/// A guard that removes the thread's planted bug when dropped.
#[derive(Debug)]
pub struct Planted(());

impl Drop for Planted {
    fn drop(&mut self) {
        PLANTED.set(None);
    }
}
