//! Snapshot transfers: a checkpoint streamed in chunks from one node to another.

use std::sync::Arc;

use bytes::Bytes;
use quorate_host_core::{SnapshotPlan, SnapshotSink, SnapshotSource};
use quorate_replicator::NodeId;
use quorate_storage::Index;

use super::Cluster;
use super::event::Event;
use super::quorum::votes::Votes;
use super::streams::Stream;
use super::swarm::MS;
use crate::node::{GROUP, untouched};
use crate::violation::{Checked, violation};

/// The maximum chunk size. It is small, so that many events interleave with a transfer.
const PIECE_BYTES: usize = 4 << 10;

/// The chunk size in runs with large frames, where small chunks would cause timeouts.
const LARGE_PIECE_BYTES: usize = 1 << 20;

/// The number of retries before an interrupted transfer is abandoned.
const TRIES: u32 = 8;

impl Cluster<'_> {
    /// Starts streaming a node's checkpoint at `index`.
    pub(super) fn begin_stream(&mut self, from: usize, to: NodeId, index: Index, head: Bytes) {
        let from_incarnation = self.machines[from].incarnation;
        let not_sent = Event::StreamOver {
            machine_index: from,
            incarnation: from_incarnation,
            to,
            arrived: false,
        };
        let Some((target, node)) = self.index_of(to).zip(self.machines[from].node.as_ref()) else {
            return self.plan(MS, not_sent);
        };
        let pin = node.pin_state().filter(|pin| pin.meta().index == index);
        let forges = |votes: &&Votes| votes.forges(self.machines[from].id);
        let (is_forged, pin, head) = match (self.votes.as_ref().filter(forges), pin) {
            (Some(votes), Some(pin)) => {
                let (pin, head) = votes.forge(&pin, &mut self.rng);
                (true, Some(pin), head)
            }
            (_, pin) => (false, pin, head),
        };
        let opened = pin.and_then(|pin| {
            let plan = Arc::new(SnapshotPlan::new(GROUP, &pin).ok()?);
            Some(SnapshotSource::new(pin, plan))
        });
        let Some(source) = opened else { return self.plan(MS, not_sent) };
        self.log_event(|it| {
            format!("{} sends a snapshot at {index} to {to}", it.machines[from].id)
        });
        let stream = Stream {
            from,
            sender: self.machines[from].id,
            from_incarnation,
            to: target,
            index,
            head,
            is_forged,
            source,
            is_repeated: false,
            sink: None,
            tries: 0,
        };
        self.streams.next += 1;
        let id = self.streams.next;
        self.streams.streams.insert(id, stream);
        self.plan(MS, Event::Stream(id));
    }

    /// Drops a crashed machine's ends of all streams, without cleaning up its disk.
    pub(super) fn drop_streams(&mut self, machine_index: usize) {
        let disk = &self.machines[machine_index].disk;
        for stream in self.streams.streams.values_mut().filter(|stream| stream.to == machine_index)
        {
            untouched(disk, stream.sink.take());
        }
        self.streams.streams.retain(|_, stream| stream.from != machine_index);
    }

    /// Advances a transfer by one chunk, or schedules a retry.
    pub(super) fn stream(&mut self, id: u64) -> Checked {
        let Some(mut stream) = self.streams.streams.remove(&id) else { return Ok(()) };
        if !self.is_current(stream.from, stream.from_incarnation) {
            return Ok(());
        }
        let paused = |machine_index: usize| self.machines[machine_index].paused_until.max(self.now);
        let until = paused(stream.from).max(paused(stream.to));
        if until > self.now {
            self.streams.streams.insert(id, stream);
            self.queue.push(until, Event::Stream(id));
            return Ok(());
        }
        let target = &self.machines[stream.to];
        let passes = self.are_peers(stream.from, stream.to)
            && self.network.passes(stream.from, stream.to)
            && self.network.passes(stream.to, stream.from);
        let moved = match &target.node {
            Some(_) if passes => self.move_piece(&mut stream),
            _ => Err("no connection".to_owned()),
        };
        match moved {
            Ok(true) => self.arrives(id, stream),
            Ok(false) => {
                let time = self.draw(MS / 2, MS * 10);
                self.streams.streams.insert(id, stream);
                self.plan(time, Event::Stream(id));
                Ok(())
            }
            Err(why) => {
                stream.tries += 1;
                if stream.tries > TRIES {
                    self.log_event(|it| {
                        let (from, to) = (it.machines[stream.from].id, it.machines[stream.to].id);
                        format!("{from} abandons a snapshot for {to}: {why}")
                    });
                    self.stream_over(&stream, false);
                    return Ok(());
                }
                self.streams.streams.insert(id, stream);
                self.plan(self.swarm.timeout / 8, Event::Stream(id));
                Ok(())
            }
        }
    }

    /// Transfers one chunk. Returns `true` if the transfer is complete.
    fn move_piece(&mut self, stream: &mut Stream) -> Result<bool, String> {
        let incarnation = self.machines[stream.to].incarnation;
        if stream.sink.as_ref().is_none_or(|(begun, _)| *begun != incarnation) {
            stream.sink = None;
            let busy = self.streams.streams.values().any(|other| {
                other.to == stream.to
                    && other.sink.as_ref().is_some_and(|(begun, _)| *begun == incarnation)
            });
            let node = self.machines[stream.to].node.as_ref().expect("the node is running");
            if node.has_snapshot(stream.id(), stream.index) {
                return Ok(true);
            }
            if busy || !node.may_receive(stream.index) {
                return Err("the receiver refused the snapshot".to_owned());
            }
            let (from, bytes) = (stream.sender, stream.source.plan().head().bytes);
            let id = stream.id();
            let sink = SnapshotSink::new(&node.checkpoints, from, id, GROUP, stream.index, bytes);
            stream.sink = Some((incarnation, sink.map_err(|error| error.to_string())?));
        }
        if self.faults_on && self.rng.u8(..40) == 0 {
            // The receiver keeps the bytes that have already arrived.
            return Err("the connection broke".to_owned());
        }
        let (_, sink) = stream.sink.as_mut().expect("the sink is open");
        let bytes_max = if self.swarm.large { LARGE_PIECE_BYTES } else { PIECE_BYTES };
        let piece = stream.source.read(sink.received(), bytes_max);
        let written = piece.and_then(|piece| sink.write(&piece));
        if let Err(error) = written {
            stream.sink = None;
            return Err(error.to_string());
        }
        Ok(sink.received() == stream.source.plan().head().bytes)
    }

    /// Handles a snapshot that has fully arrived, in this attempt or an earlier one.
    fn arrives(&mut self, number: u64, mut stream: Stream) -> Checked {
        let (to, from, id, index) = (stream.to, stream.sender, stream.id(), stream.index);
        let (head, is_forged) = (stream.head.clone(), stream.is_forged);
        let is_new = stream.sink.is_some() && !stream.is_repeated;
        if let Some((_, sink)) = stream.sink.take() {
            let node = self.machines[to].node.as_mut().expect("the node is running");
            match sink.finish(node.watermark()) {
                Ok(staged) => node.staged(id, staged),
                Err(error) => {
                    self.stream_over(&stream, false);
                    self.log_event(|_| format!("cannot stage a snapshot: {error}"));
                    return Ok(());
                }
            }
        }
        // Simulate a lost acknowledgement: the sender offers the whole snapshot again.
        if is_new && self.faults_on && index.is_multiple_of(2) {
            stream.is_repeated = true;
            self.streams.streams.insert(number, stream);
            self.plan(MS, Event::Stream(number));
        } else {
            self.stream_over(&stream, true);
        }
        let machine = &mut self.machines[to];
        let local = machine.local(self.now);
        let node = machine.node.as_mut().expect("the node is running");
        let lacks_it = node.status().committed < index;
        node.notify_staged(local, from, id, head);
        if is_forged && lacks_it && machine.lies.is_none() {
            if node.status().committed >= index {
                let to = machine.id;
                return violation(format!("{to} accepted a snapshot at {index} forged by {from}"));
            }
            self.report.forgeries += 1;
        }
        self.after(to)
    }

    fn stream_over(&mut self, stream: &Stream, arrived: bool) {
        let (machine_index, incarnation) = (stream.from, stream.from_incarnation);
        let to = self.machines[stream.to].id;
        self.plan(MS, Event::StreamOver { machine_index, incarnation, to, arrived });
    }
}
