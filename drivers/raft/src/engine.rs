//! The engine, which combines founding, the core, reads and admin requests.

mod identity;
mod switch;
mod turns;

use std::collections::{BTreeMap, BTreeSet};

use quorate_driver_api::{
    Demand, Engine, EngineDriver, EngineStatus, Founding, Inherited, Input, Now, Opening, Output,
    Placed, TimerId,
};
use quorate_replicator::NodeId;
use quorate_replicator::planted;
use quorate_storage::{Body, Index, Recovered, Seq};

use self::turns::succeed_removed_leader;
use crate::admin::AdminRequests;
use crate::config::{RaftConfig, Timing};
use crate::core::{Core, CoreInit};
use crate::identity::founding::NonMember;
use crate::membership::{Incarnation, MEMBERS_MAX, Mark, Members};
use crate::reads::Reads;
use crate::sleep::Sleep;
use crate::state_record::StateRecord;

/// The engine's only timer.
pub(crate) const TICK: TimerId = TimerId(1);

/// Ticks between the hellos of a node that is not yet a member.
const HELLO_TICKS: u64 = 4;

/// Maximum number of unknown senders that this node remembers in order to reply to them.
const UNKNOWN_SENDERS_MAX: usize = 32;

/// Maximum core turns per engine turn. Only a membership change that triggers another one repeats.
const TURNS_MAX: usize = 8;

/// The Raft driver.
#[derive(Clone, Copy, Debug, Default)]
pub struct RaftDriver;

impl EngineDriver for RaftDriver {
    // Stored in the MANIFEST; must not change.
    const NAME: &'static str = "raft";
    type Config = RaftConfig;

    fn check(&self, config: &RaftConfig) -> Result<(), String> {
        config.check().map(drop)
    }

    fn open(
        &self,
        config: &RaftConfig,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        let timing = config.check()?;
        Ok(Box::new(RaftEngine::open(config.clone(), timing, opening, out)?))
    }

    fn take_for_decided(&self, _node: NodeId, log: &mut Recovered) -> Result<(), String> {
        switch::take_for_decided(log)
    }

    fn inherit(&self, config: &RaftConfig, inherited: &Inherited) -> Result<Founding, String> {
        config.check()?;
        Ok(switch::found(inherited))
    }
}

/// One node's engine for one group.
#[derive(Debug)]
pub struct RaftEngine {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) config: RaftConfig,
    pub(crate) timing: Timing,
    /// The founding members in the configuration, in order.
    founders: Vec<NodeId>,
    seed: u64,
    pub(crate) now: Now,
    pub(crate) part: Participation,
    pub(crate) reads: Reads,
    pub(crate) requests: AdminRequests,
    /// Senders whose raft ids are newer than the local membership.
    unknown_senders: BTreeMap<u64, (NodeId, Incarnation)>,
    /// The time of the last contact with each member, by raft id.
    pub(crate) last_contact: BTreeMap<u64, Now>,
    /// Nodes that were sent a membership hello since the last tick.
    notified: BTreeSet<NodeId>,
    /// The index at which this node was removed, once known.
    pub(crate) removed_at: Option<Index>,
    /// Members whose node now runs with a different data directory.
    pub(crate) wrong_directory: BTreeSet<NodeId>,
    fault: Option<String>,
    ticks: u64,
    pub(crate) sleep: Sleep,
}

/// Whether this node is a member of the group yet.
#[derive(Debug)]
pub(crate) enum Participation {
    NonMember(NonMember, Seq),
    Member(Box<Core>),
}

impl RaftEngine {
    fn open(
        config: RaftConfig,
        timing: Timing,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Self, String> {
        let Opening { node, members: mut founders, incarnation, seed, checkpoint, log, .. } =
            opening;
        planted!(WipedRejoins, incarnation = [node.number() as u8; 16]);
        founders.sort_unstable();
        founders.dedup();
        if founders.len() > MEMBERS_MAX {
            return Err(format!(
                "{} founding members exceed the limit of {MEMBERS_MAX}",
                founders.len()
            ));
        }
        let stored = match &log.state {
            Some(state) => {
                StateRecord::decode(state).map_err(|_| unreadable("state in the log"))?
            }
            None => StateRecord::default(),
        };
        let base = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index);
        if log.first > base + 1 {
            return Err(format!(
                "the log begins at index {}, but the newest checkpoint ends at {base}: the \
                 entries in between are lost; run `quorate verify`",
                log.first
            ));
        }
        let mut random = fastrand::Rng::with_seed(seed);
        let reads = Reads::new(random.u64(..));
        let active = stored.identity.as_ref().is_some_and(|identity| identity.active);
        let part = match &stored.identity {
            Some(identity) if active => {
                let mark = match checkpoint {
                    Some(checkpoint) => {
                        Mark::decode(&checkpoint.mark).map_err(|_| unreadable("checkpoint"))?
                    }
                    None => Mark { term: 0, members: Members::founding(&identity.founding) },
                };
                let (first, entries) = (log.first.max(1), log.entries);
                let begin = CoreInit { stored, base, mark, first, entries, seed: random.u64(..) };
                Participation::Member(Box::new(Core::open(&config, timing, begin)?))
            }
            _ if base > 0 || !log.entries.is_empty() => return Err(unreadable("log")),
            identity => {
                let non_member =
                    NonMember::new(node, incarnation, founders.clone(), identity.clone());
                Participation::NonMember(non_member, 0)
            }
        };
        let mut engine = Self {
            node,
            incarnation,
            config,
            timing,
            founders,
            seed: random.u64(..),
            now: Now::ZERO,
            part,
            reads,
            requests: AdminRequests::default(),
            unknown_senders: BTreeMap::new(),
            last_contact: BTreeMap::new(),
            notified: BTreeSet::new(),
            removed_at: None,
            wrong_directory: BTreeSet::new(),
            fault: None,
            ticks: 0,
            sleep: Sleep::default(),
        };
        // Offset the ticks, or nodes that start together would always campaign together.
        out.timers.push((TICK, Some(timing.tick.mul_f64(0.5 + random.f64() / 2.0))));
        if let Participation::NonMember(non_member, _) = &mut engine.part {
            let step = non_member.begin();
            engine.found(step, out);
            engine.send_hellos(out);
        }
        if let Participation::Member(core) = &engine.part {
            // Members added after the configuration was written appear only in the checkpoint.
            out.members.push((base, core.members().to_public()));
        }
        engine.turn(out);
        engine.lead_alone();
        engine.turn(out);
        match engine.fault.take() {
            Some(fault) => Err(fault),
            None => Ok(engine),
        }
    }

    pub(crate) fn core(&self) -> Option<&Core> {
        match &self.part {
            Participation::Member(core) => Some(core),
            Participation::NonMember(..) => None,
        }
    }
}

impl Engine for RaftEngine {
    fn step(&mut self, now: Now, input: Input, out: &mut Output) {
        self.now = now;
        match input {
            Input::Message { from, message } => self.received(from, message, out),
            Input::Durable(seq) => {
                if let Participation::Member(core) = &mut self.part {
                    core.persisted(seq);
                }
            }
            Input::Timer(TICK) => self.tick(out),
            Input::Applied { index, .. } => {
                if let Participation::Member(core) = &mut self.part {
                    core.applied(index);
                    succeed_removed_leader(core);
                }
            }
            Input::Fetched { ticket, entries } => {
                if let Participation::Member(core) = &mut self.part {
                    let entries = entries.into_iter().map(|(entry, _)| entry).collect();
                    if let Err(reason) = core.fetched(ticket, entries) {
                        self.fault = Some(reason);
                    }
                }
            }
            Input::Read(read) => {
                self.wake(out);
                self.reads.ask(read, out);
            }
            Input::Checkpointed { index, mark, trim_below, .. } => {
                if let (Participation::Member(core), Ok(mark)) =
                    (&mut self.part, Mark::decode(&mark))
                {
                    core.checkpointed(index, &mark, trim_below, out);
                }
            }
            Input::SnapshotStaged { from, index, mark, head, .. } => {
                self.staged(from, index, mark, &head, out);
            }
            Input::SnapshotSent { to, arrived } => {
                if let Participation::Member(core) = &mut self.part
                    && let Some(raft_id) = core.members().by_node(to).map(|member| member.raft_id)
                {
                    core.snapshot_sent(raft_id, arrived);
                }
            }
            Input::Admin { ticket, admin } => {
                self.wake(out);
                self.request(ticket, admin, out);
            }
            Input::Waiting => self.wake(out),
            Input::Peer { node, alive } => self.peer(node, alive, out),
            Input::Timer(_) | Input::Clock(_) | Input::Checked { .. } | Input::Sealed { .. } => {}
        }
    }

    fn propose(&mut self, now: Now, batch: Body, out: &mut Output) -> Result<Placed, Body> {
        self.now = now;
        self.wake(out);
        let Participation::Member(core) = &mut self.part else { return Err(batch) };
        // Only admin requests change members, because those entries use this driver's encoding.
        if matches!(batch, Body::Members(_)) || !core.may_propose() {
            return Err(batch);
        }
        Ok(core.propose(batch))
    }

    fn settle(&mut self, now: Now, out: &mut Output) {
        self.now = now;
        self.turn(out);
    }

    fn trim_log(&mut self, below: Index, out: &mut Output) {
        if let Participation::Member(core) = &mut self.part {
            core.trim(below, out);
        }
    }

    fn demand(&self) -> Demand {
        let Some(core) = self.core() else { return Demand::Nowhere };
        if core.may_propose() {
            let (batches, bytes) = core.undecided();
            let window = self.config.batches_in_flight as usize;
            let free = u32::try_from(window.saturating_sub(batches)).unwrap_or(u32::MAX);
            // Until it has taken over, a leader does not know its predecessor's log time.
            if free == 0 || bytes >= UNDECIDED_BYTES_MAX || !core.has_taken_over() {
                return Demand::Nowhere;
            }
            return Demand::here(free);
        }
        match self.proposer() {
            Some(leader) if leader != self.node => Demand::At(vec![leader]),
            _ => Demand::Nowhere,
        }
    }

    fn proposer(&self) -> Option<NodeId> {
        let core = self.core()?;
        let leader = core.leader()?;
        let member = core.members().by_raft_id(leader).map(|member| member.node);
        member.or_else(|| self.unknown_senders.get(&leader).map(|(node, _)| *node))
    }

    fn status(&self) -> EngineStatus {
        self.explain()
    }

    fn knows_all(&self) -> Result<(), String> {
        switch::knows_all(self)
    }
}

/// Returns the error message for stored data that this driver did not write.
fn unreadable(what: &str) -> String {
    format!(
        "the {what} was not written by the raft driver; if another driver was used before, \
         convert the data with `quorate driver switch`"
    )
}

/// Maximum bytes of a leader's uncommitted batches.
const UNDECIDED_BYTES_MAX: usize = 64 << 20;
