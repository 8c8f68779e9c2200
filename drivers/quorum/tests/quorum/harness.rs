//! Validators in the engine harness.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{
    Audit, AuditReport, ChainId, ChangeProposal, Decided, FaultModel, Genesis, Scheme, SigningKey,
    Validator,
};
use quorate_conformance::harness::{Group, Observer};
use quorate_driver_api::{Admin, Body, Inspector, Outgoing};
use quorate_driver_quorum::simulation::{Ballot, Heard, hear};
use quorate_driver_quorum::{QuorumDriver, Setup};
use quorate_replicator::{MemberChange, NodeId};

pub(crate) type Harness = Group<QuorumDriver, Votes>;

/// Decodes the messages of the validators.
pub(crate) struct Votes {
    pub(crate) genesis: Genesis,
    chain: ChainId,
    /// All votes that were sent.
    pub(crate) votes: Vec<Ballot>,
    /// A node that receives no approvals, and therefore proposes no validator change.
    pub(crate) drops_approvals: Option<u64>,
    /// A node that receives no message.
    pub(crate) cut_off: Option<u64>,
}

impl Observer for Votes {
    fn sent(&mut self, send: &mut Outgoing) {
        send.to.retain(|to| Some(to.number()) != self.cut_off);
        match hear(&self.chain, &send.message) {
            Some(Heard::Vote(vote)) => self.votes.push(vote),
            Some(Heard::Approvals) => {
                send.to.retain(|to| Some(to.number()) != self.drops_approvals)
            }
            _ => {}
        }
    }
}

pub(crate) fn key(scheme: Scheme, number: u8) -> Arc<SigningKey> {
    let secret = if scheme == Scheme::Hybrid { 64 } else { 32 };
    let code = match scheme {
        Scheme::Ed25519 => 1,
        Scheme::MlDsa65 => 2,
        Scheme::Hybrid => 3,
    };
    Arc::new(SigningKey::from_bytes(&[vec![code], vec![number; secret]].concat()).unwrap())
}

/// Returns the key that `node` rotates to.
pub(crate) fn next_key(scheme: Scheme, node: u64) -> Arc<SigningKey> {
    key(scheme, node as u8 + 100)
}

/// Returns a genesis in which the nodes 1 to `founders` have equal power.
pub(crate) fn genesis(founders: u64, model: FaultModel) -> Genesis {
    let key = |node: u64| key(Scheme::Ed25519, node as u8).public().clone();
    let validators = (1..=founders).map(|node| Validator { node, power: 1, key: key(node) });
    Genesis::new([7; 16], model, Scheme::Ed25519, 500, validators.collect()).unwrap()
}

/// The operations of a group that only validators have.
pub(crate) trait Validators: Sized {
    /// Starts four validators and one learner. Each node has a next key of scheme `next`.
    fn new(next: Scheme) -> Self {
        Self::start_with(genesis(4, FaultModel::Byzantine), 5, next)
    }

    /// Like `new`, but applies `change` to the genesis.
    fn with(change: impl Fn(Genesis) -> Genesis) -> Self {
        Self::start_with(change(genesis(4, FaultModel::Byzantine)), 5, Scheme::Ed25519)
    }

    /// Starts `nodes` nodes, of which the first `founders` are validators.
    fn of(founders: u64, nodes: u64, model: FaultModel) -> Self {
        Self::start_with(genesis(founders, model), nodes, Scheme::Ed25519)
    }

    fn start_with(genesis: Genesis, nodes: u64, next: Scheme) -> Self;

    /// Returns the inspector that checks the frames from a node's callers and peers.
    fn inspector(&self, node: u64) -> Arc<dyn Inspector>;

    /// Approves a change as the operator of `node`, and returns the ticket of the admin request.
    fn approve(&mut self, node: u64, change_proposal: &ChangeProposal) -> u64;

    /// Approves a change at `nodes`, with batches before and after it, and waits until the change
    /// takes effect on all of them.
    fn change(&mut self, change_proposal: &ChangeProposal, nodes: &[u64]);

    /// Audits a node's decided history, and checks that each batch was delivered once.
    fn audit(&self, node: u64) -> AuditReport;
}

impl Validators for Harness {
    fn start_with(genesis: Genesis, nodes: u64, next: Scheme) -> Self {
        let setup = |node: u64| {
            let mut setup = Setup::new(genesis.clone(), key(Scheme::Ed25519, node as u8));
            setup.next_key = Some(next_key(next, node));
            (NodeId::new(node), setup)
        };
        let driver = QuorumDriver::with_setups((1..=nodes).map(setup));
        let (founders, chain) = (genesis.validators().validators().len() as u64, genesis.chain(0));
        let votes =
            Votes { genesis, chain, votes: Vec::new(), drops_approvals: None, cut_off: None };
        let mut harness = Self::stopped(("validators", 0), driver, votes, founders, nodes);
        harness.start_all();
        harness
    }

    fn inspector(&self, node: u64) -> Arc<dyn Inspector> {
        self.engine(node).inspector().expect("the engine has an inspector")
    }

    fn approve(&mut self, node: u64, change_proposal: &ChangeProposal) -> u64 {
        let change = MemberChange::Approve { change: change_proposal.encode(), new: Vec::new() };
        self.request(node, Admin::Change(change))
    }

    fn change(&mut self, change_proposal: &ChangeProposal, nodes: &[u64]) {
        self.offer();
        let asked: Vec<_> =
            nodes.iter().map(|node| (*node, self.approve(*node, change_proposal))).collect();
        self.offer();
        let answered = |harness: &Self| {
            asked.iter().all(|(node, ticket)| harness.answer(*node, *ticket).is_some())
        };
        let done = self.run(Duration::from_secs(60), answered);
        for (node, ticket) in asked {
            assert_eq!(self.answer(node, ticket), Some(&Ok(())), "n{node}: {done}");
        }
        self.offer();
        self.settle(nodes);
    }

    fn audit(&self, node: u64) -> AuditReport {
        let (host, mut audit) = (self.host(node), Audit::new(&self.observer.genesis, 0));
        let log = &host.node.log;
        for (index, ..) in &log.durable.decided {
            let (entry, certificate) = log.fetch(*index..index + 1).pop().expect("it was put");
            let body = match entry.body {
                Body::Empty => Bytes::new(),
                Body::Frames(bytes) | Body::Members(bytes) => bytes,
            };
            let header = &entry.head;
            audit.add(Decided { header, body: &body, certificate: &certificate }).unwrap();
        }
        for (batch, times) in &host.delivered {
            assert_eq!(*times, 1, "{batch:?}");
        }
        audit.finish().unwrap()
    }
}
