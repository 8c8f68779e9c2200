//! The parts of a [`Frame`](crate::Frame) and of its [`Decision`](crate::Decision).

pub use quorate_replicator::{
    AcceptedStream, CalendarTime, CallSignature, DecidedBatch, FrameRole, Moved, Pinned, Proof,
    SessionId, Signer,
};
