//! The commands for keys and values.

pub(crate) mod bench;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod kv;
pub(crate) mod ndjson;
pub(crate) mod proof;
#[cfg(test)]
pub(crate) mod scripted;
pub(crate) mod txn;
pub(crate) mod watch;
