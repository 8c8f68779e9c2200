//! The version of the envelope, which the message of a refusal also names.

/// The envelope version that this crate writes, and the newest that it reads.
pub const VERSION: u8 = 1;
