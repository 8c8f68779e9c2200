//! Idempotency keys: requests that take effect at most once, without a session of their client.
//!
//! ```text
//!   IdempotencyKey --> Keyed operation --> log --> rights --> Once: apply and store, or repeat
//! ```

pub(crate) mod replies;
pub(crate) mod wire;

pub use crate::client::idempotency_key::IdempotencyKey;
