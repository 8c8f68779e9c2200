//! Linearizable reads: finds the height that must be applied before a read is served.
//!
//! If a batch was decided before a read began, a quorum had already precommitted to it. The node
//! therefore asks each validator for the last height that it precommitted to. Any quorum of
//! responses includes an honest member of the deciding quorum, so [the claims](super::claims) bound
//! the decided height. The read waits until that height is decided locally. Reads write nothing.

use std::collections::VecDeque;

use quorate_driver_api::{Output, ReadAnswer, ReadId};
use quorate_replicator::NodeId;
use quorate_replicator::planted;

use super::QuorumEngine;
use super::claims::Claims;
use crate::message;

/// Maximum pending read queries. The host issues one at a time, and retries if it gets no answer.
const QUERIES_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Reads {
    nonce: u64,
    open: VecDeque<Open>,
}

#[derive(Debug)]
struct Open {
    nonce: u64,
    id: ReadId,
    claims: Claims,
}

impl Reads {
    /// Starts the nonces at `seed`, so that they differ from those used before a restart.
    pub(super) const fn new(seed: u64) -> Self {
        Self { nonce: seed, open: VecDeque::new() }
    }

    pub(super) fn claimed(&mut self, nonce: u64, from: NodeId, height: u64) {
        if let Some(open) = self.open.iter_mut().find(|open| open.nonce == nonce) {
            open.claims.entry(from).or_insert(height);
        }
    }
}

impl QuorumEngine {
    pub(super) fn ask_to_read(&mut self, id: ReadId, out: &mut Output) {
        self.reads.nonce = self.reads.nonce.wrapping_add(1);
        let nonce = self.reads.nonce;
        let mut claims = Claims::new();
        if self.votes() {
            claims.insert(self.node, self.claim());
        }
        if self.reads.open.len() >= QUERIES_MAX
            && let Some(oldest) = self.reads.open.pop_front()
        {
            out.reads.push((oldest.id, ReadAnswer::Retry));
        }
        self.reads.open.push_back(Open { nonce, id, claims });
        let query = message::read(&self.chain, nonce);
        self.send(self.others(), query, out);
    }

    /// Answers each pending read whose claims show that this node is up to date.
    pub(super) fn answer_reads(&mut self, out: &mut Output) {
        if self.reads.open.is_empty() {
            return;
        }
        let model = self.fault_model;
        let mut open = std::mem::take(&mut self.reads.open);
        open.retain(|query| {
            let is_quorum = |power| self.validators().is_quorum(power, model);
            let knows = self.knows_newest(&query.claims, is_quorum);
            planted!(ReadAlone, knows = true);
            if knows {
                out.reads.push((query.id, ReadAnswer::At(self.mark.height)));
            }
            !knows
        });
        self.reads.open = open;
    }
}
