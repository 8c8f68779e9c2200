//! The smallest shell around host cores: packets and writes never fail, and take no time.
//!
//! The simulator's shell would add its own work to the count: random faults, checks, and a disk.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{EngineDriver, Input, Now};
use quorate_host_core::{
    Answer, CoreConfig, Effects, HashedFrame, HostCore, Packet, Responders, Sent, Start,
};
use quorate_replicator::{Decision, Frame, GroupId, NodeId};
use quorate_shard::Shards;
use quorate_storage::Recovered;

const GROUP: GroupId = GroupId::new(0);

/// The virtual time between two rounds.
const ROUND: Duration = Duration::from_micros(100);

/// The virtual time after which a workload counts as stuck.
const DEADLINE: Now = Duration::from_secs(60);

/// Answers are only counted, so calls need no responders.
#[derive(Debug)]
enum NoResponders {}

impl Responders for NoResponders {
    type Propose = ();
    type ProposeMany = ();
    type Read = ();
    type Decision = ();
    type Subscribe = ();
    type Admin = ();
}

/// The replicas of one group, in virtual time.
#[derive(Debug)]
pub(crate) struct Cores {
    replicas: Vec<Replica>,
    effects: Effects<NoResponders>,
    /// The index of the leader in `replicas`.
    leader: usize,
    unanswered: usize,
    now: Now,
}

#[derive(Debug)]
struct Replica {
    node: NodeId,
    core: HostCore<NoResponders>,
    inbox: VecDeque<(NodeId, Bytes)>,
    /// Whether the core needs a turn even if the inbox is empty.
    is_due: bool,
    wake_at: Option<Now>,
}

impl Cores {
    /// Founds a group of `count` members, and elects its leader.
    pub(crate) fn open<D: EngineDriver>(driver: &D, config: &D::Config, count: u64) -> Self {
        let members: Vec<_> = (1..=count).map(NodeId::new).collect();
        let open = |&node: &NodeId| {
            let start = Start {
                members: members.clone(),
                incarnation: [node.number() as u8; 16],
                seed: node.number(),
                machine: Box::new(Shards::builder().build().0),
                checkpoint: None,
                log: Recovered::default(),
            };
            let opened =
                HostCore::open(CoreConfig::new(GROUP, node), driver, config, start, Now::ZERO);
            let mut core = opened.expect("a core opens without data");
            for &peer in members.iter().filter(|&&peer| peer != node) {
                core.input(Input::Peer { node: peer, alive: true });
            }
            Replica { node, core, inbox: VecDeque::new(), is_due: true, wake_at: None }
        };
        let replicas = members.iter().map(open).collect();
        let mut cores = Self {
            replicas,
            effects: Effects::default(),
            leader: 0,
            unanswered: 0,
            now: Now::ZERO,
        };
        cores.run_until(|cores| cores.replicas.iter().all(|replica| replica.core.is_ready()));
        let leader = cores.replicas[0].core.status().leader.expect("a ready core knows the leader");
        cores.leader = index_of(leader);
        cores
    }

    /// Proposes `frames` to the leader, and runs until all are accepted. Without frames, gives each
    /// core one turn.
    pub(crate) fn decide(&mut self, frames: Vec<Frame>) {
        self.now += ROUND;
        if frames.is_empty() {
            self.replicas.iter_mut().for_each(|replica| replica.is_due = true);
        }
        self.unanswered = frames.len();
        let leader = &mut self.replicas[self.leader];
        leader.is_due = true;
        for frame in frames {
            leader.core.propose(HashedFrame::lazy(frame), DEADLINE, (), &mut self.effects);
        }
        self.run_until(|cores| cores.unanswered == 0);
    }

    /// Runs until the followers have applied everything. They learn of a commit only with the
    /// leader's next message.
    pub(crate) fn catch_up(&mut self) {
        self.run_until(|cores| {
            let applied = cores.replicas[cores.leader].core.position();
            cores.replicas.iter().all(|replica| replica.core.position() == applied)
        });
    }

    /// Runs turns until no core has work and `is_done` holds. Skips to the next timer if needed.
    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        loop {
            while let Some(index) = self.replicas.iter().position(|it| it.has_work(self.now)) {
                self.turn(index);
            }
            if is_done(self) {
                return;
            }
            let timers = self.replicas.iter().filter_map(|replica| replica.wake_at);
            self.now = timers.min().filter(|at| *at < DEADLINE).expect("the group makes progress");
        }
    }

    fn turn(&mut self, index: usize) {
        let Self { replicas, effects, now, .. } = self;
        let replica = &mut replicas[index];
        for (from, bytes) in replica.inbox.drain(..) {
            let (_, packet) = Packet::decode(&bytes).expect("a core sends valid packets");
            replica.core.packet(*now, from, packet, effects);
        }
        replica.is_due = replica.core.turn(*now, effects);
        assert_eq!(replica.core.faulted(), None);
        if let Some(write) = effects.writes.iter().rfind(|write| write.flush) {
            replica.core.durable(write.seq);
            replica.is_due = true;
        }
        // A real shell wakes up slightly late, so a timer cannot stop the time.
        replica.wake_at = replica.core.wake_at(*now).map(|at| at.max(*now + ROUND));

        let from = replica.node;
        for Sent { to, packet, .. } in effects.sends.drain(..) {
            let bytes = packet.encode(GROUP);
            for node in to {
                replicas[index_of(node)].inbox.push_back((from, bytes.clone()));
            }
        }
        for answer in effects.answers.drain(..) {
            assert!(matches!(answer, Answer::Propose((), Ok(Decision::Accept(_)))), "{answer:?}");
            self.unanswered -= 1;
        }
        effects.writes.clear();
        effects.events.clear();
    }
}

impl Replica {
    fn has_work(&self, now: Now) -> bool {
        self.is_due || !self.inbox.is_empty() || self.wake_at.is_some_and(|at| at <= now)
    }
}

fn index_of(node: NodeId) -> usize {
    node.number() as usize - 1
}
