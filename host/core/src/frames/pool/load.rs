//! Counts pending frames by the node that sent them.
//!
//! A node that sends too many frames therefore takes no capacity from other nodes or from local
//! callers.

use std::collections::BTreeMap;

use quorate_replicator::{Frame, NodeId};

use crate::frames::hashed_frame::cost;

/// The number and size of pending frames.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub(crate) frames: usize,
    pub(crate) bytes: usize,
}

/// The load of each sender. A sender of `None` stands for the local callers.
#[derive(Debug, Default)]
pub(super) struct Loads {
    local: Load,
    /// Holds only the nodes that have frames in the pool.
    others: BTreeMap<NodeId, Load>,
    /// The number of frames from all senders.
    frames: usize,
}

impl Loads {
    /// Returns the number of frames from all senders.
    pub(super) const fn frames(&self) -> usize {
        self.frames
    }

    #[inline]
    pub(super) fn of(&self, from: Option<NodeId>) -> Load {
        match from {
            None => self.local,
            Some(node) => self.others.get(&node).copied().unwrap_or_default(),
        }
    }

    #[inline]
    pub(super) fn add(&mut self, frame: &Frame, from: Option<NodeId>) {
        let load = match from {
            None => &mut self.local,
            Some(node) => self.others.entry(node).or_default(),
        };
        load.frames += 1;
        load.bytes += cost(frame);
        self.frames += 1;
    }

    #[inline]
    pub(super) fn remove(&mut self, frame: &Frame, from: Option<NodeId>) {
        self.frames -= 1;
        match from {
            None => {
                self.local.frames -= 1;
                self.local.bytes -= cost(frame);
            }
            Some(node) => self.remove_remote(node, cost(frame)),
        }
    }

    fn remove_remote(&mut self, node: NodeId, bytes: usize) {
        let load = self.others.get_mut(&node).expect("pending frames are counted");
        load.frames -= 1;
        load.bytes -= bytes;
        if load.frames == 0 {
            self.others.remove(&node);
        }
    }
}
