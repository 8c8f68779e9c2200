//! A client for remote clusters over QUIC or TCP, and the service that answers it on a node.
//!
//! ```text
//!   Kv, Session                                                        Backend, Shards
//!       |                                                                     ^
//!   Client: Backend --> Links --> Link ==== lane: calls  ====> Service ----+
//!                 |          |           ==== lane: pages  ====>
//!                 |          |           ==== lane: watch  <====   status, events
//!                 |          +-- connects, follows the leader, goes to another node
//!                 +-- subscriptions: a lane each
//! ```
//!
//! 1. **Same contract.** [`Client::replicator`] is a
//!    [`Replicator`](quorate_replicator::Replicator), and [`Client::kv`] is the same
//!    [`Kv`](quorate_shard::Kv) as on an embedded node. Code that uses them works with both.
//! 2. **Failover.** If a node is lost, closed or faulted, the client retries on another one within
//!    the call's deadline. It keeps the frame id, so nothing is applied twice.
//! 3. **An unknown outcome is not a refusal.** Once a frame may have reached a node whose answer
//!    was lost, the call ends with a decision or with
//!    [`Decision::Timeout`](quorate_replicator::Decision::Timeout).
//! 4. **Verified accepts.** With a genesis configured, the client returns an accept only if a
//!    quorum of validators decided that frame at that position. Otherwise it tries another node.
//!    With [`confirm_answers`](ClientConfig::confirm_answers), it also compares replies and reads.
//! 5. **Pipelining.** All calls share long-lived streams. Answers arrive in any order, and long
//!    answers use a separate stream.
//! 6. **Access rules.** The service reaches its node only through the [`Authorizer`] of the name in
//!    the client's TLS certificate. A low-level state machine has no access rules.

pub mod account;
mod authorizer;
mod backup;
mod call;
mod client;
mod config;
mod confirm;
mod custom_machine;
mod decoder;
mod dispatch;
mod error;
mod feed;
pub mod fuzzing;
mod heights;
mod history_id;
mod known_nodes;
mod legacy;
mod life_cycle;
mod link;
mod link_error;
mod links;
mod long_polls;
mod operator;
mod problem_source;
mod proof_error;
mod proofs;
mod proposal_list;
mod protocol;
mod reads;
mod refusals;
mod remote;
mod samples;
mod service;
mod signing_key;
mod status_schedule;
mod subscribe;
mod timelines;
mod transport;
mod trust;
mod watches;

pub use authorizer::Authorizer;
pub use client::Client;
pub use config::ClientConfig;
pub use error::{ClientError, StatusError};
pub use life_cycle::{LifeCycle, Stage};
pub use problem_source::ProblemSource;
pub use service::Service;
pub use signing_key::read_signing_key;
pub use transport::ClientTransport;
