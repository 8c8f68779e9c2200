//! Public suites that every driver, transport and database must pass.
//!
//! Each suite is one function that takes a factory and panics at the first contract violation. The
//! panic message starts with the name of the case and states the violated clause. Each case is also
//! a public function, which you can call on its own to debug a failure.
//!
//! A case that needs a feature which the implementation lacks is skipped. It prints a line with
//! `SKIP`, its name and the reason to standard error, also under `cargo test`. The list that a
//! suite returns includes the skipped cases.
//!
//! | suite | tests | factory |
//! | --- | --- | --- |
//! | [`transport()`](transport::transport) | [`Transport`] | [`TransportFactory`] |
//! | [`replicator()`](replicator::replicator) | [`Backend`] | [`ReplicatorFactory`] |
//! | [`engine()`](engine::engine) | [`Engine`] | [`EngineFactory`] |
//! | [`database()`](database::database) | [`Database`] | [`DatabaseFactory`] |
//! | [`services()`](services::services) | locks and events | none: it takes clients |
//!
//! The crate also provides shared test helpers:
//!
//! - [`linearizable`] checks a history of key-value calls.
//! - [`FakeReplicator`](fake::FakeReplicator) returns scripted responses to the code under test.
//! - [`until`] and [`until_async`] wait for a condition.
//! - [`each_source`] visits a crate's source files, for tests that restrict the names they use.
//!
//! The engine suite runs in virtual time. It and the database suite are synchronous. The others
//! need a tokio runtime of either flavour with time enabled.
//!
//! [`Transport`]: quorate_replicator::Transport
//! [`Backend`]: quorate_replicator::Backend
//! [`Engine`]: quorate_driver_api::Engine
//! [`Database`]: quorate_services::state::database::Database

pub mod database;
pub mod engine;
pub mod fake;
#[allow(missing_docs, reason = "only the tests of the built-in drivers use it")]
pub mod harness;
pub mod linearizable;
pub mod replicator;
pub mod services;
pub mod transport;

mod budget;
mod cases;
mod eventually;
mod skip;
mod sources;

pub use budget::budget;
pub use database::DatabaseFactory;
pub use engine::EngineFactory;
pub use eventually::{until, until_async};
pub use replicator::{Cluster, MachineMaker, ReplicatorFactory};
pub use skip::skip;
pub use sources::each_source;
pub use transport::{Network, TransportFactory};
