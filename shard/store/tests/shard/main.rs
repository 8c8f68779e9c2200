//! Behaviour of shards and of the KV in them.

mod access;
mod changes;
mod client;
mod cold;
mod extension;
mod fork;
#[path = "../support/harness.rs"]
mod harness;
mod history;
mod hostile;
mod idempotency;
mod model;
mod moves;
mod operations;
mod pages;
mod removal;
mod repack;
mod restore;
mod rules;
mod support;
mod types;
mod waiting;
