//! Engine startup: redelivers decided batches and replays the journal of the next height.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_certificate::{Header, SigningKey, ValidatorSet};
use quorate_driver_api::{Deliver, Delivery, Now, Opening, Output};
use quorate_replicator::planted;
use quorate_storage::{Entry, Index, Record, Recovered, Tag};

use super::attestation::Attestations;
use super::candidates::{Candidate, CandidateValidity};
use super::catch_up::Sync;
use super::heights::{ANNOUNCE_AFTER, FutureMessages};
use super::log_time::Clock;
use super::members::ChangeProposals;
use super::reads::Reads;
use super::voting_status::{StoredError, VotingStatus};
use super::{ANNOUNCE, QuorumEngine, usable_keys};
use crate::config::Timing;
use crate::inspection::Inspection;
use crate::keys::Keys;
use crate::mark::Mark;
use crate::message::body_parts;
use crate::setup::Setup;
use crate::tendermint::Tendermint;

impl QuorumEngine {
    pub(super) fn open(
        timing: Timing,
        setup: Setup,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Self, String> {
        let Opening { group, node, members, incarnation, seed, checkpoint, log } = opening;
        let Setup { genesis, key, next_key, founder, cache } = setup;
        let chain = genesis.chain(group.number());
        let mark = match &checkpoint {
            Some(checkpoint) => {
                Mark::decode(&chain, &checkpoint.mark).map_err(|_| unreadable("checkpoint"))?
            }
            None => Mark::genesis(&genesis, &chain),
        };
        let voting_status = match &log.state {
            Some(stored) => VotingStatus::decode(&chain, stored).map_err(|error| match error {
                StoredError::Malformed => unreadable("state in the log"),
                StoredError::Foreign => {
                    "the data directory belongs to another cluster, group or genesis: compare \
                     genesis_file with the genesis that the directory was created with"
                        .into()
                }
            })?,
            None => VotingStatus::default(),
        };
        let base = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index);
        if mark.height != base {
            return Err(unreadable("checkpoint"));
        }
        if base > 0 && mark.history(&genesis, group.number()).is_err() {
            return Err(unreadable("checkpoint"));
        }
        // Other configured nodes may have joined the cluster and decided heights since.
        let is_alone = members.iter().all(|member| *member == node)
            && genesis.validators().validators().iter().all(|known| known.node == node.number());
        let is_new = base == 0 && log.state.is_none() && log.decided.is_empty();
        if is_new && genesis.validators().get(node.number()).is_some() {
            usable_keys::check_genesis(&genesis)?;
        }
        let founds = is_new && is_alone && founder.founds_with(&incarnation)?;
        let log_first = log.first.max(1);
        if log_first > base + 1 {
            return Err(format!(
                "the log begins at index {log_first} and the newest checkpoint ends at {base}: \
                 the entries in between are lost; run `quorate verify`"
            ));
        }
        let newest = (base > 0).then(|| mark.clone());
        let is_changed = next_key.is_some();
        let cache = cache.unwrap_or_default();
        let keys = Keys::new(chain, Arc::clone(&key), next_key, cache);
        let cache = Arc::clone(keys.cache());
        let inspection = Inspection::new(&genesis, group.number(), cache, &mark);
        let mut engine = Self {
            node,
            timing,
            fault_model: genesis.fault_model(),
            genesis,
            group: group.number(),
            keys,
            inspection: Arc::new(inspection),
            chain,
            incarnation,
            voting_status,
            terms: BTreeMap::new(),
            now: Now::ZERO,
            mark,
            last: None,
            decided_at: Now::ZERO,
            applied: checkpoint.as_ref().map_or((0, [0; 32]), |known| (known.index, known.state)),
            signed: BTreeMap::new(),
            height: None,
            has_work: false,
            candidates: BTreeMap::new(),
            own: None,
            ahead: FutureMessages::default(),
            gate: 0,
            durable: 0,
            held: VecDeque::new(),
            next_ticket: 0,
            checks: BTreeMap::new(),
            clock: Clock::default(),
            fetches: BTreeMap::new(),
            peers: BTreeMap::new(),
            sync: Sync::default(),
            reads: Reads::new(seed),
            change_proposals: ChangeProposals::default(),
            waits: None,
            change_waits: None,
            withheld: Vec::new(),
            log_first,
            checkpoint: newest,
            attestation: Attestations::default(),
            is_empty_timer_set: false,
            announce_after: ANNOUNCE_AFTER,
            foreign: BTreeSet::new(),
            fault: None,
        };
        engine.decide_again(out);
        engine.deliver_again(&log, out)?;
        engine.learn_terms();
        engine.check_keys(&key, is_changed)?;
        engine.replay_journal(&log, out)?;
        // Opening must not return deliveries that wait for a write (R7).
        let now = out.deliveries.iter().take_while(|delivery| delivery.after == 0).count();
        engine.held.extend(out.deliveries.drain(now..));
        if founds {
            engine.vote_from(1, out);
        } else {
            engine.run_handshake(out);
            engine.report_members(out);
        }
        if !engine.others().is_empty() {
            out.timers.push((ANNOUNCE, Some(ANNOUNCE_AFTER)));
        }
        match engine.fault.take() {
            Some(fault) => Err(fault),
            None => Ok(engine),
        }
    }

    /// Rewrites the decision record of the checkpoint's height from the mark.
    ///
    /// Decision records are written without a flush, so a power loss can drop the record but keep
    /// the checkpoint. A peer may still lack this height and be needed to decide the next one.
    fn decide_again(&self, out: &mut Output) {
        let index = self.mark.height;
        if let Some((_, proof)) = self.mark.proved.as_ref().filter(|_| index >= self.log_first) {
            let (tag, proof) = (Tag(self.mark.value), proof.clone());
            out.write(true, Record::Decide { index, tag, proof });
        }
    }

    fn deliver_again(&mut self, log: &Recovered, out: &mut Output) -> Result<(), String> {
        let entries: BTreeMap<(Index, Tag), &Entry> =
            log.entries.iter().map(|entry| ((entry.index, entry.tag), entry)).collect();
        for (index, tag, proof) in &log.decided {
            if *index <= self.mark.height {
                if let Some(entry) = entries.get(&(*index, *tag))
                    && *index == self.mark.height
                {
                    self.last = Some((Entry::clone(entry), proof.clone()));
                }
                continue;
            }
            if *index != self.next() {
                break;
            }
            let Some(entry) = entries.get(&(*index, *tag)) else {
                return Err(format!(
                    "the batch decided at index {index} is not in the log: run `quorate verify`"
                ));
            };
            let header = header_of(entry).ok_or_else(|| unreadable("log"))?;
            if header.previous != self.mark.value {
                return Err(unreadable("log"));
            }
            let changed = self.changed_by(&entry.body).map_err(|_| unreadable("log"))?;
            let body = body_parts(&entry.body).1;
            let changed = changed.map(|next| (&body[..], next));
            self.mark = self.mark.after(&header, entry.head.clone(), proof.clone(), changed);
            self.signed.insert(header.state_index, header.state);
            let entry = Entry::clone(entry);
            let (mark, delivered) = (self.mark.encode(), entry.clone());
            let what = Deliver::Batch { entry: delivered, mark, proof: proof.clone() };
            out.deliveries.push(Delivery { after: 0, what });
            self.last = Some((entry, proof.clone()));
        }
        // History hashes up to the checkpoint were compared before the checkpoint was written.
        self.signed.retain(|index, _| *index > self.applied.0);
        Ok(())
    }

    /// Checks that the signing key belongs to this node. `key` is the key from `key_file`.
    fn check_keys(&mut self, key: &SigningKey, is_changed: bool) -> Result<(), String> {
        if self.validators().epoch() == 0 || !self.has_key() {
            check_key(self.validators(), self.node.number(), key, is_changed)?;
        }
        if let Some(known) = self.validators().get(self.node.number()) {
            let key = known.key.clone();
            self.keys.sign_as(&key);
        }
        Ok(())
    }

    /// Restores the height in progress by replaying its journal.
    fn replay_journal(&mut self, log: &Recovered, out: &mut Output) -> Result<(), String> {
        let index = self.next();
        let at = |note: &&(Index, Bytes)| note.0 == index;
        let journal: Vec<_> = log.notes.iter().filter(at).map(|(_, note)| note.clone()).collect();
        planted!(JournalNotReplayed, journal = Vec::new());
        if journal.is_empty() {
            return Ok(());
        }
        if !self.has_key() {
            return Err(format!("the journal has votes at height {index}: {}", self.lacks_key()));
        }
        if !self.votes() {
            return Err(unreadable("journal"));
        }
        for entry in log.entries.iter().filter(|entry| entry.index == index) {
            let header = header_of(entry).ok_or_else(|| unreadable("log"))?;
            let entry = entry.clone();
            let (from, verdict) = (None, CandidateValidity::Valid);
            let candidate = Candidate { entry, header, from, verdict, is_stored: true };
            self.candidates.insert(candidate.entry.tag.0, candidate);
        }
        self.has_work = true;
        let mut actions = Vec::new();
        let (params, timing) = (self.params(), &self.timing);
        let height = Tendermint::replay(params, timing, &journal, &mut self.keys, &mut actions);
        self.height = Some(height.map_err(|_| unreadable("journal"))?);
        self.perform(actions, out);
        Ok(())
    }
}

/// Returns the header of `entry` if it matches the entry's index, tag and body.
pub(super) fn header_of(entry: &Entry) -> Option<Header> {
    let header = Header::decode(&entry.head).ok()?;
    let (kind, bytes) = body_parts(&entry.body);
    let is_its = header.height == entry.index
        && header.id() == entry.tag.0
        && header.kind == kind
        && header.body == quorate_certificate::body_hash(kind, &bytes);
    is_its.then_some(header)
}

pub(super) fn check_key(
    validators: &ValidatorSet,
    node: u64,
    key: &SigningKey,
    is_changed: bool,
) -> Result<(), String> {
    let Some(validator) = validators.get(node) else { return Ok(()) };
    if validator.key == *key.public() {
        return Ok(());
    }
    let other = validators.validators().iter().find(|known| known.key == *key.public());
    Err(match other {
        Some(other) => format!(
            "key_file has the key of node {}, but this is node {node}; each node needs its own key",
            other.node
        ),
        // A later change may register this key, so the node follows until it has caught up.
        None if validators.epoch() > 0 || is_changed => return Ok(()),
        None => format!(
            "key_file has a key that the genesis does not know; use the key that was created for \
             node {node} with this genesis. If the key has been rotated and the data directory is \
             new, also set next_key_file to this key: the node then follows the cluster until it \
             learns of the rotation"
        ),
    })
}

/// Returns the error message for stored data that this driver did not write.
pub(super) fn unreadable(what: &str) -> String {
    format!(
        "the {what} was not written by this driver with this genesis; check whether the data \
         directory was used with another driver or genesis"
    )
}
