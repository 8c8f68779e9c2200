//! Virtual time and the event loop.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_driver_api::{Input, Now};

use super::node::{Event, Reading};
use super::{GRAIN, READ_RETRY_INTERVAL, TICK, WAITING_AFTER, World};
use crate::engine::factory::EngineFactory;

impl<F: EngineFactory> World<'_, F> {
    pub(super) fn schedule(&mut self, after: Duration, event: Event) {
        let grains = (self.now + after).as_nanos().div_ceil(GRAIN.as_nanos());
        let at = GRAIN * u32::try_from(grains).expect("virtual time fits in u32 grains");
        self.scheduled += 1;
        self.events.insert((at.max(self.now), self.scheduled), event);
    }

    pub(super) fn draw(&mut self, max: Duration) -> Duration {
        GRAIN + max.mul_f64(self.random.f64())
    }

    pub(super) fn run_until(&mut self, deadline: Now, over: impl Fn(&Self) -> bool) {
        while let Some((&(at, _), _)) = self.events.first_key_value()
            && at <= deadline
            && !over(self)
        {
            self.now = at;
            // Simultaneous events share one turn.
            let mut touched = BTreeSet::new();
            while let Some(entry) = self.events.first_entry()
                && entry.key().0 == at
            {
                let event = entry.remove();
                self.handle_event(event, &mut touched);
            }
            touched.into_iter().for_each(|node| self.turn(node));
        }
        if !over(self) {
            self.now = deadline;
        }
    }

    pub(super) fn handle_event(&mut self, event: Event, touched: &mut BTreeSet<usize>) {
        match event {
            Event::Message { from, to, message }
                if !self.is_cut(from, to) && self.nodes[to].running.is_some() =>
            {
                let from = self.nodes[from].id;
                self.step(to, Input::Message { from, message });
                touched.insert(to);
            }
            Event::Synced { node, generation, seq } if self.is_current(node, generation) => {
                self.shells[node].syncing = false;
                let reset = self.nodes[node].log.durable.reset;
                if !self.shells[node].disk_stalled
                    && let Some(durable) = self.nodes[node].flush(seq)
                {
                    if self.nodes[node].log.durable.reset != reset {
                        self.check_reset(node);
                    }
                    self.step(node, durable);
                    touched.insert(node);
                }
            }
            Event::Apply { node, generation } if self.is_current(node, generation) => {
                self.apply(node);
                touched.insert(node);
            }
            Event::Check { node, generation } if self.is_current(node, generation) => {
                self.check(node);
                touched.insert(node);
            }
            Event::Timer { node, generation, id } if self.is_current(node, generation) => {
                let now = self.now;
                let running = self.nodes[node].running.as_mut().expect("the node is running");
                if running.timers.get(&id).is_some_and(|at| *at <= now) {
                    running.timers.remove(&id);
                    self.step(node, Input::Timer(id));
                    touched.insert(node);
                }
            }
            Event::Fetched { node, generation, ticket, entries }
                if self.is_current(node, generation) =>
            {
                self.step(node, Input::Fetched { ticket, entries });
                touched.insert(node);
            }
            Event::Snapshot { .. } if self.held_snapshots.is_some() => {
                self.held_snapshots.get_or_insert_default().push(event);
            }
            Event::Snapshot { from, generation, to, checkpoint, head } => {
                let arrived = !self.is_cut(from, to) && self.nodes[to].running.is_some();
                let (sender, receiver) = (self.nodes[from].id, self.nodes[to].id);
                if arrived {
                    let staged = self.nodes[to].stage(sender, checkpoint, head);
                    self.step(to, staged);
                    touched.insert(to);
                }
                if self.is_current(from, generation) {
                    self.step(from, Input::SnapshotSent { to: receiver, arrived });
                    touched.insert(from);
                }
            }
            Event::Seal { node, generation, index } if self.is_current(node, generation) => {
                self.seal(node, index);
                touched.insert(node);
            }
            Event::PollPeer { node, at }
                if self.nodes[node].running.is_some() && self.poll_peer(node, at) =>
            {
                touched.insert(node);
            }
            Event::Tick => {
                self.schedule(TICK, Event::Tick);
                self.tick();
                touched.extend((0..self.nodes.len()).filter(|n| self.nodes[*n].running.is_some()));
            }
            // The event is obsolete, for example because its node has crashed.
            _ => {}
        }
    }

    pub(super) fn is_current(&self, node: usize, generation: u32) -> bool {
        self.shells[node].generation == generation && self.nodes[node].running.is_some()
    }

    pub(super) fn tick(&mut self) {
        for node in 0..self.nodes.len() {
            let (now, stuck) = (self.now, |since: Now| since + WAITING_AFTER);
            let waits = self.payloads.iter().any(|offered| {
                offered.home == node && offered.idle_since.is_some_and(|since| stuck(since) <= now)
            });
            if waits && self.nodes[node].running.is_some() {
                self.step(node, Input::Waiting);
            }
        }
        for read in 0..self.reads.len() {
            let asked = self.reads[read].asked;
            if self.reads[read].stage == Reading::Asked
                && asked.is_none_or(|(_, at)| at + READ_RETRY_INTERVAL <= self.now)
            {
                self.request_read(read);
            }
        }
    }
}
