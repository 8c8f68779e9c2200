//! One direction between two nodes.

use std::sync::Arc;

use quorate_replicator::{Channel, NodeId};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::HubConfig;
use crate::link::{Link, LinkFaults};
use crate::pipe::Pipe;

/// All channels from one node to another.
#[derive(Debug)]
pub(crate) struct Wire {
    pipes: [Arc<Pipe>; Channel::ALL.len()],
    /// The connectivity state that bulk transfers watch.
    connectivity: watch::Sender<Connectivity>,
}

/// A wire's connectivity for bulk transfers, which need both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Connectivity {
    pub(crate) open: bool,
    /// Incremented on each interruption, which ends all running attempts.
    pub(crate) cuts: u64,
}

impl Wire {
    pub(crate) fn new(
        from: NodeId,
        to: NodeId,
        faults: &LinkFaults,
        start: Instant,
        config: &HubConfig,
    ) -> Self {
        let pipes = Channel::ALL.map(|channel| {
            let link = Link::new(config.seed, from, to, channel);
            Arc::new(Pipe::new(from, channel, link, faults.clone(), start, config))
        });
        Self { pipes, connectivity: watch::Sender::default() }
    }

    pub(crate) fn pipe(&self, channel: Channel) -> &Arc<Pipe> {
        &self.pipes[channel as usize]
    }

    pub(crate) fn pipes(&self) -> impl Iterator<Item = &Arc<Pipe>> {
        self.pipes.iter()
    }

    pub(crate) fn connectivity(&self) -> watch::Receiver<Connectivity> {
        self.connectivity.subscribe()
    }

    /// Ends the running bulk attempts, without closing the wire.
    pub(crate) fn interrupt_bulk(&self) {
        self.connectivity.send_modify(|connectivity| connectivity.cuts += 1);
    }

    pub(crate) fn set_open(&self, forward: bool, backward: bool) {
        self.pipes.iter().for_each(|pipe| pipe.set_open(forward));
        let open = forward && backward;
        self.connectivity.send_if_modified(|connectivity| {
            if connectivity.open == open {
                return false;
            }
            *connectivity = Connectivity { open, cuts: connectivity.cuts + u64::from(!open) };
            true
        });
    }

    pub(crate) fn set_faults(&self, faults: &LinkFaults) {
        self.pipes.iter().for_each(|pipe| pipe.set_faults(faults.clone()));
    }
}
