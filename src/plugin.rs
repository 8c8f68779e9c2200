//! The extension points below [`Replicator`](crate::Replicator). Applications need none of them.
//!
//! A new consensus protocol usually implements `Engine` of the crate `quorate-driver-api`, and gets
//! the log, sessions and snapshots from the host. `docs/extending.md` explains each extension
//! point.
//!
//! | to write | start at |
//! |---|---|
//! | a driver with an engine | [`Drivers`](crate::Drivers), [`Capabilities`] |
//! | a driver with its own storage | [`Driver`], [`Backend`] |
//! | a transport | [`Transport`], [`Transports`] |
//! | a server for remote clients | `Authorizer` |

#[cfg(feature = "quic")]
pub use quorate_client::Authorizer;
pub use quorate_replicator::{
    ApplicationHooks, Backend, BackendExt, BackupCheckpoint, BackupChunk, BackupGroup, BackupHead,
    BackupOrigin, BackupPart, BackupRequest, BackupSource, BackupSourceError, BulkError, BulkId,
    BulkOffer, BulkSink, BulkSource, Capabilities, Capability, Channel, Clock, DatabaseHooks,
    Driver, Env, Inbound, Membership, MonotonicClock, PeerState, Registry, RegistryError, Route,
    Router, SendError, SubscriptionControl, Tolerance, Transport, TransportExt, Unregistered,
};

pub use crate::transports::Transports;
