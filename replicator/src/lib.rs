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
//! Applications call [`Replicator`], and administrators [`Admin`]. A driver provides a [`Backend`],
//! and a [`Session`] numbers the frames for it.
//!
//! This crate contains traits and plain types. It depends on no other quorate crate and on no
//! runtime. A transport or a state machine needs only this crate; a driver also needs
//! `quorate-driver-api`.
//!
//! # Guarantees of every driver
//!
//! 1. **One order.** All nodes apply the same accepted frames of a group, ordered by [`Position`].
//! 2. **Accept means applied.** A node returns [`Decision::Accept`] only after the frame is
//!    committed, persisted as its [`Durability`] requires, and applied on that node. What the
//!    built-in store refuses is [`Decision::Reject`], and reaches no subscriber.
//! 3. **Exactly once.** A frame is applied at most once per [`FrameId`], across retries, restarts
//!    and snapshots.
//! 4. **Unknown outcomes are explicit.** [`Decision::Timeout`] means "unknown". To resolve it, pass
//!    the same [`Proposal`] again.
//! 5. **Bounded.** Every queue has a limit in [`limits`] or in the driver's configuration, and
//!    reaching the limit produces a typed result.

#[doc(hidden)]
pub mod application;
#[doc(hidden)]
pub mod frozen_text;
#[doc(hidden)]
pub mod host_port;
#[cfg_attr(not(public_api), doc(hidden))]
pub mod key_file;
pub mod limits;
#[doc(hidden)]
pub mod msgpack;
#[cfg_attr(not(public_api), doc(hidden))]
pub mod new_path;
#[doc(hidden)]
pub mod own_disk;

mod accepted_stream;
mod admin;
mod backend;
mod backoff;
mod backup;
mod calendar_time;
mod call_signature;
mod capabilities;
mod clock;
mod closure_handler;
mod consistency;
mod decision;
mod driver;
mod error;
mod error_kind;
mod event;
mod frame;
mod handler;
mod histogram;
mod history_id;
mod id;
mod in_flight;
mod machine;
mod member;
mod metrics;
mod moved;
mod pair;
mod pinned;
mod planted;
mod position;
mod problem;
mod proof;
mod replicator;
mod router;
mod session;
mod shard_key;
mod signing;
mod stateless;
mod status;
mod subscription;
mod timeline;
mod transport;
mod voting;

pub use bytes::Bytes;

pub use accepted_stream::AcceptedStream;
pub use admin::Admin;
pub use backend::{Backend, BackendExt};
#[doc(hidden)]
pub use backoff::Backoff;
pub use backup::{
    BackupCheckpoint, BackupChunk, BackupGroup, BackupHead, BackupOrigin, BackupPart,
    BackupRequest, BackupSource, BackupSourceError,
};
pub use calendar_time::CalendarTime;
pub use call_signature::CallSignature;
pub use capabilities::{Capabilities, Capability, Tolerance};
pub use clock::{Clock, LogTime, MonotonicClock};
pub use consistency::Consistency;
pub use decision::{Commit, DecidedBatch, Decision, Rejection, Reply};
pub use driver::{Driver, Env, Registry, RegistryError, Unregistered};
pub use error::{
    AdminError, CloseError, HandlerError, OpenError, ProposeError, ReadError, Resource,
    RestoreError, SubscribeError,
};
pub use error_kind::{Error, ErrorKind};
pub use event::{Event, EventStream};
pub use frame::{Frame, FrameId, FrameRole, SessionId};
pub use handler::{Accepted, Handler};
pub use histogram::Histogram;
pub use history_id::HistoryId;
pub use id::{ClusterId, GroupId, IdError, NodeId};
#[doc(hidden)]
pub use in_flight::InFlight;
pub use machine::{
    ApplicationHooks, Batch, BatchFrame, CheckpointPairs, CheckpointReader, DatabaseHooks,
    Outcomes, StateMachine,
};
pub use member::{Member, MemberChange, MemberRole};
pub use metrics::{
    BackupMetrics, DamageMetrics, GroupMetrics, LogHolder, Metrics, PeerMetrics, Remedy,
    SpaceMetrics, Stages,
};
pub use moved::Moved;
pub use pair::Pair;
pub use pinned::Pinned;
pub use position::{Cursor, Position, Scope};
pub use problem::Problem;
pub use proof::Proof;
pub use replicator::{Replicator, ReplicatorExt};
pub use router::{Route, Router, routed_barrier};
pub use session::{Attempt, Proposal, Session, SessionCloseError, SessionError};
pub use shard_key::{NameError, ShardKey};
pub use signing::Signer;
pub use stateless::Stateless;
pub use status::{Durability, GroupStatus, Health, Membership, PeerStatus, Role, Status};
pub use subscription::{Subscription, SubscriptionControl, SubscriptionEnd, WaitError};
pub use timeline::{Timeline, TimelineId};
pub use transport::{
    BulkError, BulkId, BulkOffer, BulkSink, BulkSource, Channel, Inbound, PeerState, SendError,
    Transport, TransportExt,
};
pub use voting::Voting;
