//! Builds the parts of a core from stored data.
//!
//! A *core* is the replica of one group, without I/O. Its *engine* runs the consensus protocol,
//! which a *driver* supplies. An *application* is the user's replicated types or database.

use bytes::Bytes;
use quorate_driver_api::{
    BatchDecoder, Checkpointed, EngineDriver, Now, Opening, Output, batch_protocol,
};
use quorate_replicator::{OpenError, Tolerance};
use quorate_storage::{Body, Entry};

use super::HostCore;
use crate::admin::Administration;
use crate::calls::admission::Admission;
use crate::calls::reads::Reads;
use crate::calls::responders::{ResponderTable, Responders};
use crate::checkpoints::Checkpoints;
use crate::checkpoints::compaction::{Compaction, Piece};
use crate::config::CoreConfig;
use crate::engine_loop::EngineLoop;
use crate::frames::batcher::Batcher;
use crate::frames::forwarding::Forwarder;
use crate::frames::pool::Pool;
use crate::integrity::{Attempts, FaultKind, Integrity, Setup};
use crate::job::Jobs;
use crate::legacy;
use crate::log::progress::LogProgress;
use crate::meter::Meter;
use crate::panics::catch_panic;
use crate::start::Start;
use crate::state::{FIRST_EPOCH, GroupState};
use crate::status::Status;
use crate::subscriptions::Subscriptions;
use crate::time::group_clock::GroupClock;

const NOT_CANONICAL: &str = "validators compare their snapshots, but those of this database may \
                             differ between nodes; write only the logical content, in a fixed \
                             order, and set `Database::HAS_CANONICAL_SNAPSHOTS`";

impl<C: Responders> HostCore<C> {
    /// Opens a group on stored data. The first turn delivers the batches decided after the
    /// checkpoint.
    ///
    /// # Errors
    ///
    /// The state machine or the engine cannot start from the stored data.
    pub fn open<D: EngineDriver>(
        config: CoreConfig,
        driver: &D,
        driver_config: &D::Config,
        start: Start<'_>,
        now: Now,
    ) -> Result<Self, OpenError> {
        let Start { members, incarnation, seed, machine, checkpoint, log } = start;
        let CoreConfig { group, node, .. } = config;
        let mut state = GroupState::new(group, FIRST_EPOCH, machine, config.sessions);
        // Restore the state. `known` describes the checkpoint to the consensus engine. `pieces` are
        // index ranges of the log with their sizes, by which the node decides how much to trim.
        //
        // A checkpoint with empty metadata (`words`) is only a placeholder: the node has lost its
        // state, and needs a snapshot from a peer.
        let (mut known, mut pieces) = (None, Vec::new());
        let is_state_lost = checkpoint.as_ref().is_some_and(|it| it.words.is_empty());
        if let Some(stored) = checkpoint.filter(|it| it.index > 0 || !is_state_lost) {
            let (index, mark) = (stored.index, stored.mark.clone());
            known = Some(Checkpointed { index, mark, state: stored.state });
            if !is_state_lost {
                pieces = state.restore(stored)?;
            }
        } else {
            // Without a checkpoint, remember the empty state. Skipping a command that panics
            // rebuilds the state from it.
            catch_panic(|| state.keep_origin()).map_err(|panic| OpenError::Replay {
                problem: format!("the empty state machine panicked in a checkpoint: {panic}"),
            })?;
        }
        let log_first = log.first.max(1);
        if pieces.is_empty() {
            pieces.push(Piece::unknown(log_first, state.log_time()));
        }
        let mark = known.as_ref().map_or_else(Bytes::new, |known| known.mark.clone());
        // A large state may defer periodic checkpoints to save disk writes, but not if it has
        // replicated types or a database. The members compare those values only at checkpoints. And
        // the older the checkpoint, the more commands a new build must run again.
        let has_application = state.application().is_some() || state.has_database();
        let small_bytes = config.checkpoint_deferred_above.filter(|_| !has_application);
        let mut schedule =
            Compaction::new(config.checkpoint, config.retain, state.applied(), pieces, now)
                .growing_to(config.checkpoint_log_bytes_max)
                .deferring_above(small_bytes.unwrap_or(u64::MAX), state.extent().state_bytes);
        if state.keeps_frames() {
            schedule.keep_frames();
        }

        // A new group that keeps frames for subscribers starts at the newest protocol version,
        // because older versions cannot keep them. The group is not new if it has applied a batch,
        // or if its log has a batch of such an older version.
        let is_older = |entry: &Entry| match &entry.body {
            Body::Frames(bytes) => batch_protocol(bytes).is_none_or(legacy::lacks_kept_frames),
            _ => false,
        };
        let may_be_new =
            !state.has_batches() && !is_state_lost && !log.entries.iter().any(is_older);
        let mut batcher = Batcher::new(&config);
        batcher.upgrade.fit(state.keeps_frames(), may_be_new);

        // Note which entries an earlier process may already have applied, and open the engine.
        let attempts = Attempts::new(state.applied(), &log.entries);
        let mut out = Output::default();
        let opening = Opening { group, node, members, incarnation, seed, checkpoint: known, log };
        let refused = |problem| OpenError::Driver { driver: D::NAME.into(), problem };
        let mut engine = driver.open(driver_config, opening, &mut out).map_err(refused)?;
        // Members can compare snapshots only if equal content gives equal bytes ("canonical").
        if engine.compares_snapshots()
            && state.has_database()
            && !state.database().has_canonical_snapshots()
        {
            return Err(refused(NOT_CANONICAL.into()));
        }
        if is_state_lost {
            engine.request_snapshot().map_err(|why| OpenError::Corrupt {
                problem: format!(
                    "the state of {group} was set aside, or its database has lost commits that the \
                     log, which begins at index {log_first}, no longer has, and {why}; run \
                     `quorate repair --undo`, or restore the data directory from a backup"
                ),
            })?;
        }
        let log = LogProgress::new(log_first, &out.writes, config.volatile);
        let clock = GroupClock::new(&*engine, config.log_time_drift_max, state.log_time(), now);
        let mut status = Status::new(group, node, D::NAME, engine.status(), now);
        status.membership = engine.membership();
        // The reason why the members cannot compare their states on request, if there is one.
        let not_comparable = if state.application().is_none() {
            Some("the program has no types and no database; the history hash covers keys")
        } else {
            let is_canonical = !state.has_database() || state.database().has_canonical_snapshots();
            (!is_canonical).then_some("the snapshots of the database are not canonical")
        };
        let trusts_peers = D::CAPABILITIES.tolerance() == Tolerance::Crashes;
        let setup = Setup { group, trusts_peers, not_comparable, is_state_lost, attempts };
        let mut engine = EngineLoop::new(engine, out);
        engine.may_members_lie |= D::CAPABILITIES.members_may_lie();
        // The clock reading must be the engine's first input.
        if let Some(reading) = clock.reading(now) {
            engine.queue(reading);
        }
        Ok(Self {
            has_application: state.application().is_some(),
            is_newly_restored: false,
            results: None,
            taken_at: None,
            forwarder: Forwarder::new(&config, seed),
            batcher,
            admission: Admission::new(config),
            responders: ResponderTable::new(),
            pool: Pool::default(),
            engine,
            log,
            decoder: BatchDecoder::default(),
            state,
            jobs: Jobs::default(),
            integrity: Integrity::new(setup),
            shell_fault: FaultKind::Other,
            clock,
            reads: Reads::new(seed),
            subscriptions: Subscriptions::new(group),
            checkpoints: Checkpoints::new(schedule, mark),
            admin: Administration::new(node, seed),
            status,
            meter: Meter::default(),
        })
    }
}
