//! The contract of quorate: propose a payload, get a [`Decision`], subscribe to accepted frames.
//!
//! ```text
//!            propose / read / subscribe                     messages, bulk
//!   client ------------------------------> Replicator <--------------------> Transport
//!                                              |
//!                                              v  every accepted frame, once, in order
//!                                        StateMachine, Handler
//! ```
//!
//! A *frame* is one proposed mutation of a *shard*, the state of one namespace. Each shard belongs
//! to one consensus *group*, which orders its frames. A *driver* implements consensus.
//!
//! Applications call [`Replicator`], and administrators call [`Admin`]. A driver provides a
//! [`Backend`], and a [`Session`] assigns an id to each frame that it proposes to the backend.
//!
//! This crate contains traits and plain types. It depends on no other quorate crate and on no
//! runtime. A transport or a state machine needs only this crate; a driver also needs
//! `quorate-driver-api`.
//!
//! # Guarantees of every driver
//!
//! 1. **One order.** All nodes apply the same accepted frames of a group, ordered by [`Position`].
//! 2. **Accept means applied.** A node returns [`Decision::Accept`] only after the frame is
//!    committed, persisted as its [`Durability`] requires, and applied on that node. An operation
//!    that the built-in store refuses returns [`Decision::Reject`], and reaches no subscriber.
//! 3. **Exactly once.** A frame is applied at most once per [`FrameId`], across retries, restarts
//!    and snapshots.
//! 4. **Unknown outcomes are explicit.** [`Decision::Timeout`] means "unknown". To resolve it, pass
//!    the same [`Proposal`] again.
//! 5. **Bounded.** Every queue has a limit in [`limits`] or in the driver's configuration, and
//!    reaching the limit produces a typed result.

pub mod application;
pub mod limits;
pub mod support;

mod admin;
mod backend;
mod backup;
mod capabilities;
mod clock;
mod driver;
mod error;
mod error_kind;
mod frames;
mod id;
mod machine;
mod observe;
mod pair;
mod replicator;
mod session;
mod stateless;
mod subscriptions;
mod transport;

pub use bytes::Bytes;

pub use admin::Admin;
pub use backend::{Backend, BackendExt, Proposals, propose_separately};
pub use backup::{
    BackupCheckpoint, BackupChunk, BackupGroup, BackupHead, BackupOrigin, BackupPart,
    BackupRequest, BackupSource, BackupSourceError,
};
pub use capabilities::{Capabilities, Capability, Tolerance};
pub use clock::{Clock, LogTime, MonotonicClock};
pub use driver::{Driver, Env, Registry, RegistryError, Unregistered};
pub use error::{
    AdminError, CloseError, HandlerError, OpenError, ProposeError, ReadError, Resource,
    RestoreError, SubscribeError,
};
pub use error_kind::{Error, ErrorKind};
pub use frames::call_signature::CallSignature;
pub use frames::consistency::Consistency;
pub use frames::decision::{Commit, DecidedBatch, Decision, Rejection, Reply};
pub use frames::frame::{Frame, FrameId, FrameRole, SessionId};
pub use frames::history_id::HistoryId;
pub use frames::moved::Moved;
pub use frames::pinned::Pinned;
pub use frames::position::{Cursor, Position, Scope};
pub use frames::proof::Proof;
pub use frames::router::{Route, Router, routed_barrier};
pub use frames::shard_key::{NameError, ShardKey};
pub use frames::signing::Signer;
pub use id::{ClusterId, GroupId, IdError, NodeId};
pub use machine::{
    ApplicationHooks, Batch, BatchFrame, CheckpointPairs, CheckpointReader, DatabaseHooks,
    Outcomes, StateMachine,
};
pub use observe::event::{Event, EventStream};
pub use observe::histogram::Histogram;
pub use observe::member::{Member, MemberChange, MemberRole};
pub use observe::metrics::{
    BackupMetrics, DamageMetrics, GroupMetrics, LogHolder, Metrics, PeerMetrics, Remedy,
    SpaceMetrics, Stages,
};
pub use observe::problem::Problem;
pub use observe::status::{Durability, GroupStatus, Health, Membership, PeerStatus, Role, Status};
pub use observe::timeline::{Timeline, TimelineId};
pub use observe::voting::Voting;
pub use pair::Pair;
pub use replicator::{Replicator, ReplicatorExt};
pub use session::{Attempt, Proposal, Session, SessionCloseError, SessionError};
pub use stateless::Stateless;
pub use subscriptions::accepted_stream::AcceptedStream;
pub use subscriptions::handler::{Accepted, Handler};
pub use subscriptions::subscription::{
    Subscription, SubscriptionControl, SubscriptionEnd, WaitError,
};
pub use support::calendar_time::CalendarTime;
pub use transport::{
    BulkError, BulkId, BulkOffer, BulkSink, BulkSource, Channel, Inbound, PeerState, SendError,
    Transport, TransportExt,
};
