//! The services in the namespaces of a quorate cluster. Applications reach them through `quorate`.
//!
//! [`lock`], [`events`] and [`etcd`] each have an [extension](quorate_shard::Extension) of the
//! store, which every node applies. [`state`] and [`watch`] only call the store.

pub mod etcd;
pub mod events;
pub mod lock;
pub mod state;
pub mod watch;
