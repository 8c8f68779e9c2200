//! Lets small writes pass a backlog of large ones.
//!
//! The frames of one session, of one call, and of one forwarding node keep their order.

use std::collections::{BTreeSet, HashMap, VecDeque};

use super::pending::Pending;
use crate::frames::hashed_frame::cost;

/// How many bytes of one session may pass in one batch.
const SESSION_BYTES_MAX: usize = 8 << 10;

/// Moves up to `room` bytes of small writes to the front.
pub(super) fn promote_small(idle: &mut VecDeque<Pending>, mut room: usize) {
    let (mut rest, mut passed) = (std::mem::take(idle), VecDeque::new());
    let (mut sessions, mut calls, mut nodes) = (HashMap::new(), BTreeSet::new(), BTreeSet::new());
    while let Some(first) = rest.front() {
        let length = first.frame().run().min(rest.len());
        let bytes: usize = rest.range(..length).map(|it| cost(it.frame())).sum();
        let used = sessions.entry(first.frame().id.session).or_insert(0);
        *used += bytes;
        let is_behind =
            calls.contains(&first.waiter.call) || first.from.is_some_and(|it| nodes.contains(&it));
        if *used <= SESSION_BYTES_MAX && bytes <= room && !is_behind {
            room -= bytes;
            idle.extend(rest.drain(..length));
        } else {
            *used += SESSION_BYTES_MAX;
            calls.insert(first.waiter.call);
            nodes.extend(first.from);
            passed.extend(rest.drain(..length));
        }
    }
    idle.append(&mut passed);
}
