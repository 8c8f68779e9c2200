//! Lets small writes overtake a backlog of large ones.
//!
//! The frames of one session, and of one call, keep their order. A forward may hold the rest of a
//! call that an earlier forward began. So it stays behind all earlier forwards of its node, unless
//! the sender has marked it as having only whole calls.

use std::collections::{BTreeSet, HashMap, VecDeque};

use super::pending::Pending;
use crate::frames::hashed_frame::cost;

/// A session's writes count as small if their queued frames total at most this many bytes.
const SESSION_BYTES_MAX: usize = 8 << 10;

/// Moves up to `room` bytes of small writes to the front, and returns their number.
pub(super) fn promote_small(idle: &mut VecDeque<Pending>, mut room: usize) -> usize {
    let (mut rest, mut passed) = (std::mem::take(idle), VecDeque::new());
    let (mut sessions, mut calls, mut nodes) = (HashMap::new(), BTreeSet::new(), BTreeSet::new());
    for frame in rest.iter().map(Pending::frame) {
        *sessions.entry(frame.id.session).or_insert(0) += cost(frame);
    }
    while let Some(first) = rest.front() {
        let length = first.frame().run().min(rest.len());
        let bytes: usize = rest.range(..length).map(|it| cost(it.frame())).sum();
        let waiting = sessions.entry(first.frame().id.session).or_insert(0);
        let is_behind = calls.contains(&first.waiter.call)
            || first.from.is_some_and(|it| nodes.contains(&it) && !first.waiter.may_pass);
        if *waiting <= SESSION_BYTES_MAX && bytes <= room && !is_behind {
            room -= bytes;
            idle.extend(rest.drain(..length));
        } else {
            *waiting = usize::MAX;
            calls.insert(first.waiter.call);
            nodes.extend(first.from);
            passed.extend(rest.drain(..length));
        }
    }
    let promoted = idle.len();
    idle.append(&mut passed);
    promoted
}
