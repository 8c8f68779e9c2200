//! Services built on quorate's namespaces. Applications use them through the `quorate` crate.
//!
//! [`lock`], [`events`] and [`etcd`] each add an [extension](quorate_shard::Extension) to the
//! store, which runs in the state machine of every node. [`state`] and [`watch`] add none, and only
//! call the store.

pub mod etcd;
pub mod events;
pub mod lock;
pub mod state;
pub mod watch;
