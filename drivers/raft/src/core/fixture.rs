//! Values and cores for unit tests. Raft id, node id and incarnation are the same number.

use quorate_driver_api::{Index, Now, Output};
use quorate_replicator::NodeId;
use raft::eraftpb::Message;

use super::{Core, CoreInit, Turn};
use crate::config::RaftConfig;
use crate::head::Envelope;
use crate::hello::{Hello, ReceiverView};
use crate::membership::{Change, Founder, Incarnation, Members, RaftId, TargetRole};
use crate::state_record::Identity;

pub(crate) const fn node(id: RaftId) -> NodeId {
    NodeId::new(id)
}

pub(crate) const fn incarnation(id: RaftId) -> Incarnation {
    [id as u8; 16]
}

pub(crate) fn founders(count: u64) -> Vec<Founder> {
    (1..=count).map(|id| (node(id), incarnation(id))).collect()
}

pub(crate) const fn envelope(from_id: RaftId, to_id: RaftId) -> Envelope {
    let (from_incarnation, to_incarnation) = (incarnation(from_id), incarnation(to_id));
    Envelope { from_id, from_incarnation, to_id, to_incarnation }
}

/// Returns the hello of a node with an empty directory, configured with three founders.
pub(crate) fn hello(from: RaftId) -> Hello {
    Hello {
        incarnation: incarnation(from),
        configured_founders: (1..=3).map(node).collect(),
        stored_founders: Vec::new(),
        is_member: false,
        raft_id: 0,
        wants_reply: false,
        receiver_view: ReceiverView::Unknown,
    }
}

pub(crate) fn add_learner(raft_id: RaftId, target: TargetRole) -> Change {
    let (node, incarnation, address) = (node(raft_id), incarnation(raft_id), "there".into());
    Change::AddLearner { raft_id, node, incarnation, address, target }
}

/// Returns the members of a group of `count` founders, after changes at indexes 1, 2 and so on.
pub(crate) fn members_after(count: u64, changes: impl IntoIterator<Item = Change>) -> Members {
    let mut members = Members::founding(&founders(count));
    for (index, change) in (1..).zip(changes) {
        assert!(members.apply(index, &change), "{change:?}");
    }
    members
}

/// The cores of a group's founders, with disks and links that never fail.
pub(crate) struct Cluster(Vec<(Core, Output)>);

impl Cluster {
    /// Returns an idle group that member 1 leads.
    pub(crate) fn elected(count: u64) -> Self {
        Self::elected_with(count, &RaftConfig::default())
    }

    pub(crate) fn elected_with(count: u64, config: &RaftConfig) -> Self {
        let open = |raft_id| {
            let identity = Identity { raft_id, is_member: true, founders: founders(count) };
            let init = CoreInit::empty(identity, raft_id);
            (Core::open(config, config.check().unwrap(), init).unwrap(), Output::default())
        };
        let mut cluster = Self((1..=count).map(open).collect());
        cluster.core(1).campaign_without_pre_vote();
        cluster.stabilize();
        cluster
    }

    pub(crate) fn core(&mut self, id: RaftId) -> &mut Core {
        &mut self.0[id as usize - 1].0
    }

    /// Stops the member with the highest id.
    pub(crate) fn stop_last(&mut self) {
        self.0.pop();
    }

    /// Commits a membership change, and returns its index.
    pub(crate) fn commit(&mut self, change: Change) -> Index {
        assert!(self.core(1).propose_change(change));
        self.stabilize();
        self.core(1).members().changed_at()
    }

    /// Exchanges heartbeats, whose responses report the followers' commit indexes.
    pub(crate) fn heartbeat(&mut self) {
        self.core(1).resume_heartbeats();
        self.stabilize();
    }

    /// Flushes writes, applies entries and delivers messages until nothing is left to do.
    pub(crate) fn stabilize(&mut self) {
        self.stabilize_without(|_| false);
    }

    /// Like `stabilize`, and loses some messages.
    pub(crate) fn stabilize_without(&mut self, is_lost: impl Fn(&Message) -> bool) {
        loop {
            let mut turn = Turn::default();
            for (core, out) in &mut self.0 {
                if core.is_leader() {
                    core.commit_notices.send_all(&mut core.raw.raft);
                }
                core.settle(Now::ZERO, &mut turn, out);
                core.on_durable(out.last_seq());
                core.on_applied(core.delivered);
            }
            if turn.messages.is_empty() && self.0.iter().all(|(core, _)| !core.raw.has_ready()) {
                return;
            }
            for (message, _) in turn.messages.into_iter().filter(|(it, _)| !is_lost(it)) {
                if let Some((core, _)) = self.0.get_mut(message.to as usize - 1) {
                    core.receive(message).unwrap();
                }
            }
        }
    }
}
