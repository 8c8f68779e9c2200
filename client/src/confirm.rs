//! Accepts an answer only if enough validators agree on it that one of them must be honest.
//!
//! ```text
//!   call --+--> n1 --> answer --+
//!          +--> n2 --> answer --+--> equal answers from more than a third of the power --> result
//!          +--> n3, n4 ...
//! ```
//!
//! 1. Every call goes to all validators at once, so a silent one delays nothing.
//! 2. An error that only describes its node needs a quorum. Otherwise one Byzantine node and one
//!    overloaded node could fail a call that the others would serve.
//! 3. Without an agreement, the outcome of a write is unknown, and a read is unavailable.

mod contacts;
mod estimates;
mod proposals;
mod reads;
mod validators;

pub(crate) use self::estimates::{merge_compacted, merge_of_query};
pub(crate) use self::reads::Merge;
pub(crate) use self::validators::Validators;
