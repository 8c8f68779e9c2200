//! Tests of the services on a store, and on a single node.

mod etcd;
mod events;
#[path = "../../../store/tests/support/harness.rs"]
mod harness;
mod lock;
