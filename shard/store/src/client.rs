//! The handles through which an application proposes operations and reads their results.

pub(crate) mod access;
pub(crate) mod idempotency_key;
pub(crate) mod kv;
pub(crate) mod moves;
