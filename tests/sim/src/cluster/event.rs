//! Simulation events and their queue.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use bytes::Bytes;
use quorate_host_core::SubscriptionId;
use quorate_replicator::NodeId;

/// A scheduled event. An event with a `incarnation` is ignored if the node has stopped or started
/// since.
#[derive(Debug)]
pub(super) enum Event {
    Packet {
        to: usize,
        from: NodeId,
        bytes: Bytes,
    },
    /// A hint that the process of `peer` has died.
    Hint {
        to: usize,
        peer: NodeId,
    },
    Wake {
        machine_index: usize,
        incarnation: u32,
    },
    Alive {
        machine_index: usize,
        incarnation: u32,
    },
    Synced {
        machine_index: usize,
        incarnation: u32,
    },
    LogRetry {
        machine_index: usize,
        incarnation: u32,
    },
    Stored {
        machine_index: usize,
        incarnation: u32,
    },
    /// The state machine has finished a job.
    JobDone {
        machine_index: usize,
        incarnation: u32,
    },
    Fetched {
        machine_index: usize,
        incarnation: u32,
    },
    Installed {
        machine_index: usize,
        incarnation: u32,
    },
    Subscribe {
        machine_index: usize,
        incarnation: u32,
    },
    /// A slow subscriber is ready for more frames.
    Handled {
        machine_index: usize,
        incarnation: u32,
        id: SubscriptionId,
    },
    Start {
        machine_index: usize,
        incarnation: u32,
    },
    Stream(u64),
    StreamOver {
        machine_index: usize,
        incarnation: u32,
        to: NodeId,
        arrived: bool,
    },
    Client(usize),
    Fault,
    /// A temporary fault ends.
    Over(OngoingFault),
    Roll(usize),
    /// A node is asked to start an election.
    Campaign {
        machine_index: usize,
        incarnation: u32,
    },
    /// A process is killed and restarts immediately.
    QuickRestart {
        machine_index: usize,
        incarnation: u32,
    },
    Operator,
    /// A node of a cluster that forms itself introduces itself to the others.
    Introduce {
        machine_index: usize,
        incarnation: u32,
    },
    /// It acts on their answers.
    Introduced {
        machine_index: usize,
        incarnation: u32,
    },
    /// A founder loses its disk before the cluster has decided anything.
    EarlyWipe(usize),
    Poll,
}

impl Event {
    /// Returns the machine that has to be running to process the event.
    pub(super) const fn machine_index(&self) -> Option<usize> {
        match self {
            Self::Packet { to, .. } | Self::Hint { to, .. } => Some(*to),
            Self::Wake { machine_index, .. }
            | Self::Alive { machine_index, .. }
            | Self::Synced { machine_index, .. }
            | Self::LogRetry { machine_index, .. }
            | Self::Stored { machine_index, .. }
            | Self::JobDone { machine_index, .. }
            | Self::Fetched { machine_index, .. }
            | Self::Installed { machine_index, .. }
            | Self::Subscribe { machine_index, .. }
            | Self::Handled { machine_index, .. }
            | Self::Introduce { machine_index, .. }
            | Self::Introduced { machine_index, .. }
            | Self::StreamOver { machine_index, .. } => Some(*machine_index),
            _ => None,
        }
    }

    /// Returns a distinct number for each variant.
    pub(super) const fn kind(&self) -> u8 {
        match self {
            Self::Packet { .. } => 0,
            Self::Wake { .. } => 1,
            Self::Alive { .. } => 2,
            Self::Synced { .. } => 3,
            Self::LogRetry { .. } => 4,
            Self::Stored { .. } => 5,
            Self::Fetched { .. } => 6,
            Self::Installed { .. } => 7,
            Self::Subscribe { .. } => 8,
            Self::Start { .. } => 9,
            Self::Stream(_) => 10,
            Self::StreamOver { .. } => 11,
            Self::Client(_) => 12,
            Self::Fault => 13,
            Self::Over(_) => 14,
            Self::Roll(_) => 15,
            Self::Operator => 16,
            Self::Poll => 17,
            Self::Campaign { .. } => 18,
            Self::QuickRestart { .. } => 19,
            Self::Handled { .. } => 20,
            Self::JobDone { .. } => 21,
            Self::Introduce { .. } => 22,
            Self::Introduced { .. } => 23,
            Self::EarlyWipe(_) => 24,
            Self::Hint { .. } => 25,
        }
    }
}

/// A fault that lasts for a while.
#[derive(Debug)]
pub(super) enum OngoingFault {
    Cut(Vec<(usize, usize)>),
    Storm(Vec<(usize, usize)>),
    FullDisk(usize),
}

/// Pending events, ordered by time and then by insertion.
#[derive(Debug, Default)]
pub(super) struct Queue {
    heap: BinaryHeap<Reverse<(Duration, u64, usize)>>,
    events: Vec<Option<Event>>,
    free: Vec<usize>,
    planned: u64,
}

impl Queue {
    pub(super) fn push(&mut self, at: Duration, event: Event) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.events[slot] = Some(event);
                slot
            }
            None => {
                self.events.push(Some(event));
                self.events.len() - 1
            }
        };
        self.planned += 1;
        self.heap.push(Reverse((at, self.planned, slot)));
    }

    pub(super) fn pop(&mut self) -> Option<(Duration, Event)> {
        let Reverse((at, _, slot)) = self.heap.pop()?;
        self.free.push(slot);
        Some((at, self.events[slot].take().expect("a queued slot holds an event")))
    }
}
