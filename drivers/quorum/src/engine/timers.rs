//! The ids of the engine's own timers.
//!
//! A *height* is the index of a batch that the validators decide. They take turns as its proposer.

use quorate_driver_api::TimerId;

/// The Tendermint core uses the ids below this one.
const FIRST: u64 = 1 << 40;

/// Fires to propose an empty batch when no frames have arrived.
pub(super) const EMPTY: TimerId = TimerId(FIRST);

/// Fires to announce the last decided height to peers that may have missed it.
pub(super) const ANNOUNCE: TimerId = TimerId(FIRST + 1);

/// Fires to request decided heights that this node lacks.
pub(super) const SYNC: TimerId = TimerId(FIRST + 2);

/// Fires to retry the handshake that determines whether this node may vote.
pub(super) const HANDSHAKE: TimerId = TimerId(FIRST + 3);

/// Fires to rebroadcast open change proposals.
pub(super) const APPROVE: TimerId = TimerId(FIRST + 4);

/// Fires to recheck candidates whose timestamp was too far ahead.
pub(super) const EARLY: TimerId = TimerId(FIRST + 5);

/// Fires so that the status of an idle group stops reporting slow rounds.
pub(super) const STATUS: TimerId = TimerId(FIRST + 6);

/// Fires when the proposer stays unreachable. The validator then starts deciding the next batch,
/// even an empty one, because another proposer can take over only during such an attempt.
pub(super) const VACANCY: TimerId = TimerId(FIRST + 7);
