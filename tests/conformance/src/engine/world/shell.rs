//! The shell of one engine. It runs turns as the host does, but without threads or files.

use std::time::Duration;

use quorate_driver_api::{Demand, Engine, Input, Output, Placed};
use quorate_replicator::NodeId;

use super::node::{Event, Offered, Payload};
use super::{OFFERED_PER_TURN, WAITING_AFTER, World};
use crate::engine::factory::EngineFactory;

impl<F: EngineFactory> World<'_, F> {
    pub(super) fn step(&mut self, node: usize, input: Input) {
        let (now, text) = (self.now, self.trace.is_some().then(|| format!("{input:?}")));
        self.nodes[node].step(now, input);
        if let (Some(trace), Some(text)) = (&mut self.trace, text) {
            trace.push(format!("node {} at {now:?} receives {text}", node + 1));
        }
    }

    pub(super) fn call<T>(
        &mut self,
        node: usize,
        call: impl FnOnce(&mut dyn Engine, &mut Output) -> T,
    ) -> Option<T> {
        self.nodes[node].call(self.now, call)
    }

    /// Ends a turn as the host does: settles the engine, processes its output and offers batches.
    pub(super) fn turn(&mut self, node: usize) {
        self.settle(node);
        self.place(node);
        self.check_status(node);
    }

    pub(super) fn settle(&mut self, node: usize) {
        if self.nodes[node].settle(self.now) {
            self.drain(node);
        }
    }

    /// Checks the engine's status.
    pub(super) fn check_status(&mut self, node: usize) {
        let Some(decided) = self.call(node, |engine, _| engine.status().decided) else { return };
        let before = std::mem::replace(&mut self.shells[node].decided, decided);
        let applied = self.nodes[node].running().applied.index;
        if decided < before || decided < applied {
            self.violation(
                node,
                format_args!(
                    "status reports the last decided index; got {decided} after {before}, with \
                     {applied} delivered"
                ),
            );
        }
    }

    /// Offers a node's waiting batches to the engine that its demand points to.
    pub(super) fn place(&mut self, node: usize) {
        for _ in 0..OFFERED_PER_TURN {
            let idle = |offered: &Offered| offered.home == node && offered.idle_since.is_some();
            let Some(payload) = self.payloads.iter().position(idle) else { return };
            let Some(demand) = self.call(node, |engine, _| engine.demand()) else { return };
            let at = match demand {
                Demand::Here { batches: 0 } => {
                    self.violation(node, "Demand::Here asks for at least one batch")
                }
                Demand::Here { .. } => node,
                Demand::At(nodes) => {
                    let Some(at) = self.forward(node, payload, &nodes) else { return };
                    at
                }
                Demand::Nowhere => return,
            };
            if !self.propose(at, payload) {
                return;
            }
        }
    }

    /// Returns the node to forward a batch to, if that node can place it now. Tries the first of
    /// `nodes`, or a random one once the batch has waited for `WAITING_AFTER`.
    pub(super) fn forward(
        &mut self,
        node: usize,
        payload: Payload,
        nodes: &[NodeId],
    ) -> Option<usize> {
        if nodes.is_empty() {
            self.violation(node, "Demand::At names at least one node");
        }
        let since = self.payloads[payload].idle_since?;
        let patient = self.now < since + WAITING_AFTER;
        let asked = if patient { nodes[0] } else { nodes[self.random.usize(..nodes.len())] };
        let at = self.nodes.iter().position(|other| other.id == asked)?;
        let cut = self.is_cut(node, at) || self.is_cut(at, node);
        let wanted = self.call(at, |engine, _| engine.demand());
        (!cut && at != node && matches!(wanted, Some(Demand::Here { .. }))).then_some(at)
    }

    pub(super) fn propose(&mut self, node: usize, payload: Payload) -> bool {
        if self.shells[node].is_state_lost {
            return false;
        }
        let (now, body) = (self.now, self.payloads[payload].body.clone());
        let offered = body.clone();
        let Some(answer) = self.call(node, |engine, out| engine.propose(now, offered, out)) else {
            return false;
        };
        match answer {
            Err(back) if back != body => {
                self.violation(node, "a batch that cannot be placed is returned unchanged")
            }
            Err(_) => {
                self.settle(node);
                return false;
            }
            Ok(Placed { index, tag }) => {
                let emitted = self.nodes[node].running().last_emitted;
                let new = self.shells[node].ever_placed.insert((index, tag));
                self.shells[node].placed.insert((index, tag), payload);
                self.payloads[payload].idle_since = None;
                if !new || index <= emitted {
                    self.violation(
                        node,
                        format_args!(
                            "(index, tag) identifies one entry forever, but a batch was placed at \
                             {index} {tag:?}, which is taken"
                        ),
                    );
                }
            }
        }
        self.settle(node);
        true
    }

    /// Executes the engine's output.
    pub(super) fn drain(&mut self, node: usize) {
        if let Some(trace) = &mut self.trace {
            let running = self.nodes[node].running();
            let demand = running.engine.demand();
            trace.push(format!("node {} outputs {:?}, then {demand:?}", node + 1, running.out));
        }
        let out = self.nodes[node].drain();
        if let Some(cause) = out.fault {
            return self.faulted(node, cause);
        }
        out.members.into_iter().for_each(|(from, all)| self.members_reported(node, from, all));
        out.admin.into_iter().for_each(|(ticket, it)| self.request_answered(node, ticket, it));
        let generation = self.shells[node].generation;
        for (id, after) in out.timers {
            if let Some(after) = after {
                self.schedule(after, Event::Timer { node, generation, id });
            }
        }
        for (ticket, range, _) in out.fetches {
            let mut entries = self.nodes[node].log.fetch(range);
            // Any non-empty prefix of the range is a valid answer.
            let count = self.random.usize(..=entries.len()).max(1);
            entries.truncate(count);
            let after = self.draw(Duration::from_millis(2));
            self.schedule(after, Event::Fetched { node, generation, ticket, entries });
        }
        if self.nodes[node].can_check() {
            let after = self.draw(Duration::from_millis(1));
            self.schedule(after, Event::Check { node, generation });
        }
        out.reads.into_iter().for_each(|(id, answer)| self.answered(node, id, answer));
        for (to, index, head) in out.snapshots {
            let checkpoint = self.nodes[node].snapshot(index);
            if let Some(to) = self.nodes.iter().position(|other| other.id == to) {
                let after = self.draw(Duration::from_millis(20));
                self.schedule(
                    after,
                    Event::Snapshot { from: node, generation, to, checkpoint, head },
                );
            }
        }
        if let Some(index) = out.seal {
            let after = self.draw(Duration::from_millis(5));
            self.schedule(after, Event::Seal { node, generation, index });
        }
        for placed in out.released {
            self.released(node, placed);
        }
        self.sync(node);
        self.send_held(node);
        self.apply_next(node);
        self.serve_reads(node);
    }

    pub(super) fn released(&mut self, node: usize, Placed { index, tag }: Placed) {
        if !self.shells[node].ever_placed.contains(&(index, tag)) {
            self.violation(
                node,
                format_args!(
                    "R9: only locally placed proposals are released, but {index} {tag:?} was \
                     never placed"
                ),
            );
        }
        if let Some(payload) = self.shells[node].placed.remove(&(index, tag)) {
            self.offer_again(payload);
        }
    }

    /// Starts a sync if one is needed and none is in progress.
    pub(super) fn sync(&mut self, node: usize) {
        let shell = &mut self.shells[node];
        let is_free = !shell.syncing && !shell.disk_stalled;
        let Some(seq) = self.nodes[node].log.wants_sync().filter(|_| is_free) else { return };
        shell.syncing = true;
        let (generation, after) = (shell.generation, self.draw(Duration::from_millis(3)));
        self.schedule(after, Event::Synced { node, generation, seq });
    }
}
