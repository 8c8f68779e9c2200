//! The encoders of protocol versions 4 and 5.
//!
//! Old logs, groups that are not yet upgraded, and older clients still need them. Their bytes are
//! hashed into existing histories, so nothing here may change, not even a fault.

mod canonical;
pub(super) mod guessed;
pub(super) mod protocol_4;
pub(in crate::state) mod protocol_5;
