//! Integration tests of the `quorate` crate.

#[cfg(all(
    feature = "audit",
    feature = "local",
    feature = "quic",
    feature = "quorum",
    feature = "raft",
    feature = "testing"
))]
mod admin_rights;
#[cfg(all(feature = "audit", feature = "quorum"))]
mod audit;
#[cfg(all(feature = "local", feature = "testing", feature = "watch"))]
mod cache;
#[cfg(all(feature = "quorum", feature = "raft", feature = "testing"))]
mod cluster;
mod cold;
mod config;
mod custom_driver;
mod deep_nesting;
#[cfg(all(feature = "raft", feature = "quorum", feature = "quic"))]
mod default_rights;
mod driver_switch;
mod error_kinds;
#[cfg(all(feature = "raft", feature = "quic"))]
mod forming;
#[cfg(all(feature = "local", feature = "quic", feature = "quorum", feature = "raft"))]
mod found_cluster;
#[cfg(all(feature = "local", feature = "quorum", feature = "raft"))]
mod frames;
#[cfg(all(feature = "local", feature = "quorum", feature = "raft"))]
mod kept_frames;
mod moves;
#[cfg(all(feature = "quic", feature = "quorum", feature = "raft"))]
mod nested_config;
mod open;
#[cfg(all(feature = "raft", feature = "quic"))]
mod past_scans;
mod ports;
mod problems;
#[cfg(all(feature = "raft", feature = "quic"))]
mod quic;
#[cfg(all(feature = "local", feature = "quorum", feature = "raft"))]
mod recovery;
mod rehearse;
mod replicated_text;
#[cfg(all(feature = "audit", feature = "local", feature = "quic", feature = "quorum"))]
mod replicator;
mod runtime;
mod services;
mod sessions;
#[cfg(all(feature = "audit", feature = "local", feature = "quic", feature = "quorum"))]
mod signed_access;
#[cfg(all(feature = "audit", feature = "local", feature = "quorum"))]
mod single_validator;
mod slow_commands;
mod slow_machine;
#[cfg(all(feature = "local", feature = "quorum", feature = "raft"))]
mod stored_cursors;
#[cfg(all(feature = "local", feature = "quorum", feature = "testing"))]
mod transport_threads;
mod upgrade;
#[cfg(feature = "local")]
mod wrapper;
