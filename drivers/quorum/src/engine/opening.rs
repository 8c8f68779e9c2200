//! Engine startup: redelivers decided batches and replays the journal of the next height.
//!
//! A *height* is the index of a batch. The *journal* has this node's persisted votes for the height
//! that is not decided yet. The *genesis* is the file that names the first validators and keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_certificate::{ChainId, Genesis};
use quorate_driver_api::{
    Checkpointed, Entry, FoundingError, Index, Opening, Output, Record, Recovered, Tag,
};
use quorate_replicator::planted;

use super::absent::Absent;
use super::catch_up::CatchUp;
use super::consensus::Consensus;
use super::decision::{Decision, header_of};
use super::gate::Gate;
use super::history_check::HistoryCheck;
use super::log::Log;
use super::members::MemberChanges;
use super::own_key::KeyError;
use super::reads::Reads;
use super::tickets::Tickets;
use super::unreadable::Unreadable;
use super::usable_keys::UnusableKey;
use super::vacancy::Vacancy;
use super::view::View;
use super::voting_status::VotingStatus;
use super::wakeup::Wakeup;
use super::{QuorumEngine, own_key, usable_keys};
use crate::config::Timing;
use crate::inspection::Inspection;
use crate::keys::Keys;
use crate::mark::Mark;
use crate::setup::Setup;
use crate::state_record::{StateRecord, StateRecordError};
use crate::tendermint::Journal;

/// Why the engine cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    #[error(
        "the data directory belongs to another cluster, group or genesis: compare genesis_file \
         with the genesis that the directory was created with"
    )]
    ForeignDirectory,
    #[error(
        "genesis_file: {0}; correct the key on all nodes, or, if the cluster already runs with \
         this genesis, add this node under a new id"
    )]
    UnusableGenesisKey(#[from] UnusableKey),
    /// The files that say whether this node may create the cluster are unusable.
    #[error(transparent)]
    Founding(#[from] FoundingError),
    #[error(transparent)]
    OwnKey(#[from] KeyError),
    #[error(
        "the log begins at index {first} and the newest checkpoint ends at {checkpoint}: the \
         entries in between are lost; run `quorate verify`"
    )]
    GapBeforeLog { first: Index, checkpoint: Index },
    #[error("the batch decided at index {0} is not in the log: run `quorate verify`")]
    BatchMissing(Index),
    /// This node has voted at `height`, but no longer has the key for that height.
    #[error("the journal has votes at height {height}: {source}")]
    VotesWithoutKey { height: Index, source: KeyError },
    /// The engine hit a fatal error while it was starting. `fault` is the text that a running
    /// engine would report in [`Output::fault`].
    #[error("{fault}")]
    Stopped { fault: String },
}

/// Builds the engine from what the host has recovered from the data directory.
pub(crate) fn open(
    timing: Timing,
    setup: Setup,
    opening: Opening,
    out: &mut Output,
) -> Result<QuorumEngine, StartError> {
    let Opening { group, node, members, incarnation, seed, checkpoint, log: recovered } = opening;
    let Setup { genesis, key, next_key, founder, cache } = setup;
    let group = group.number();
    let (mark, record) = decode_stored(&genesis, group, checkpoint.as_ref(), &recovered)?;
    let state = checkpoint.map_or([0; 32], |checkpoint| checkpoint.state);
    let mut view = View::new(node, genesis, group, mark, state);

    let is_new = view.mark.height == 0 && recovered.state.is_none() && recovered.decided.is_empty();
    let founders = view.genesis.validators();
    if is_new && founders.get(node.number()).is_some() {
        usable_keys::check_genesis(&view.genesis)?;
    }
    // Other configured nodes may have joined the cluster and decided heights since.
    let is_alone = members.iter().all(|member| *member == node)
        && founders.validators().iter().all(|known| known.node == node.number());
    let founds = is_new && is_alone && founder.founds_with(&incarnation)?;

    let has_next_key = next_key.is_some();
    let mut keys = Keys::new(view.chain, Arc::clone(&key), next_key, cache.unwrap_or_default());
    let inspection = Inspection::new(&view.genesis, group, Arc::clone(keys.cache()), &view.mark);
    let mut log = open_log(&view.mark, &recovered, out)?;
    let history_check = redeliver(&mut view, &mut log, &recovered, out)?;
    if view.validators().epoch() == 0 || !own_key::is_present(&view, &keys) {
        own_key::check(view.validators(), node.number(), &key, has_next_key)?;
    }
    own_key::activate(&view, &mut keys);

    let mut engine = QuorumEngine {
        voting_status: VotingStatus::new(incarnation, record, &view),
        view,
        keys,
        inspection: Arc::new(inspection),
        gate: Gate::default(),
        tickets: Tickets::default(),
        log,
        history_check,
        wakeup: Wakeup::default(),
        absent: Absent::default(),
        vacancy: Vacancy::default(),
        consensus: Consensus::new(timing),
        catch_up: CatchUp::default(),
        member_changes: MemberChanges::default(),
        reads: Reads::new(seed),
        fault: None,
    };
    replay_journal(&mut engine, &recovered, out)?;
    engine.log.hold_deliveries(out);
    if founds {
        engine.voting_status.vote_from(1, &engine.view, &mut engine.gate, out);
    } else {
        if is_new && is_alone {
            engine.voting_status.missing_permission = founder.missing_permission();
        }
        engine.run_handshake(out);
    }
    engine.report_members(out);
    engine.catch_up.schedule_announcement(&engine.view, out);
    match engine.fault.take() {
        Some(fault) => Err(StartError::Stopped { fault }),
        None => Ok(engine),
    }
}

/// Decodes and verifies the checkpoint's mark and the state record.
fn decode_stored(
    genesis: &Genesis,
    group: u32,
    checkpoint: Option<&Checkpointed>,
    recovered: &Recovered,
) -> Result<(Mark, StateRecord), StartError> {
    let chain = genesis.chain(group);
    let mark = match checkpoint {
        Some(checkpoint) => {
            Mark::decode(&chain, &checkpoint.mark).map_err(|_| Unreadable::Checkpoint)?
        }
        None => Mark::genesis(genesis, &chain),
    };
    // The state record identifies another genesis, so it gives the better error message.
    let record = decode_state(&chain, recovered)?;
    let index = checkpoint.map_or(0, |checkpoint| checkpoint.index);
    if mark.height != index || index > 0 && mark.history(genesis, group).is_err() {
        return Err(Unreadable::Checkpoint.into());
    }
    Ok((mark, record))
}

fn decode_state(chain: &ChainId, recovered: &Recovered) -> Result<StateRecord, StartError> {
    let Some(stored) = &recovered.state else { return Ok(StateRecord::default()) };
    StateRecord::decode(chain, stored).map_err(|error| match error {
        StateRecordError::Malformed => Unreadable::State.into(),
        StateRecordError::Foreign => StartError::ForeignDirectory,
    })
}

/// Checks that the log continues the checkpoint with `mark`, and rewrites that height's decision.
fn open_log(mark: &Mark, recovered: &Recovered, out: &mut Output) -> Result<Log, StartError> {
    let (first, index) = (recovered.first.max(1), mark.height);
    if first > index + 1 {
        return Err(StartError::GapBeforeLog { first, checkpoint: index });
    }
    // Decision records are written without a flush, so a power loss can drop the record but keep
    // the checkpoint. A peer may still lack this height and be needed to decide the next one.
    if let Some((_, proof)) = mark.proved.as_ref().filter(|_| index >= first) {
        out.write(true, Record::Decide { index, tag: Tag(mark.value), proof: proof.clone() });
    }
    Ok(Log::new(first, (index > 0).then(|| mark.clone())))
}

/// Delivers the decided heights after the checkpoint again, and returns their history hashes.
fn redeliver(
    view: &mut View,
    log: &mut Log,
    recovered: &Recovered,
    out: &mut Output,
) -> Result<HistoryCheck, StartError> {
    let entries: BTreeMap<(Index, Tag), &Entry> =
        recovered.entries.iter().map(|entry| ((entry.index, entry.tag), entry)).collect();
    let mut history_check = HistoryCheck::default();
    for (index, tag, proof) in &recovered.decided {
        let entry = entries.get(&(*index, *tag)).copied();
        if *index <= view.mark.height {
            if let Some(entry) = entry.filter(|_| *index == view.mark.height) {
                log.set_last(entry.clone(), proof.clone());
            }
            continue;
        }
        if *index != view.next() {
            break;
        }
        let Some(entry) = entry else {
            return Err(StartError::BatchMissing(*index));
        };
        let header = header_of(entry).filter(|header| header.previous == view.mark.value);
        let header = header.ok_or(Unreadable::Log)?;
        let decision = Decision { entry: entry.clone(), header, proof: proof.clone() };
        view.mark = view.mark_after(&decision).map_err(|_| Unreadable::Log)?;
        history_check.record_signed(&decision.header);
        log.deliver(decision, &view.mark, 0, out);
    }
    // History hashes up to the checkpoint were compared before the checkpoint was written.
    history_check.forget_through(view.applied.0);
    Ok(history_check)
}

/// Restores the height in progress by replaying its journal.
fn replay_journal(
    engine: &mut QuorumEngine,
    recovered: &Recovered,
    out: &mut Output,
) -> Result<(), StartError> {
    let index = engine.view.next();
    let notes = recovered.notes.iter().filter(|(at, _)| *at == index);
    let notes: Vec<Bytes> = notes.map(|(_, note)| note.clone()).collect();
    planted!(JournalNotReplayed, notes = Vec::new());
    if notes.is_empty() {
        return Ok(());
    }
    if !own_key::is_present(&engine.view, &engine.keys) {
        let source = own_key::missing(&engine.view);
        return Err(StartError::VotesWithoutKey { height: index, source });
    }
    if !engine.votes() {
        return Err(Unreadable::Journal.into());
    }
    for entry in recovered.entries.iter().filter(|entry| entry.index == index) {
        let header = header_of(entry).ok_or(Unreadable::Log)?;
        engine.consensus.restore_candidate(entry.clone(), header);
    }
    let journal = Journal::decode(&notes).map_err(|_| Unreadable::Journal)?;
    engine.wakeup.wake_self();
    engine.run_consensus(out, |consensus| consensus.replay(journal));
    Ok(())
}
