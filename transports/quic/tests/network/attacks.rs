//! Checks that a node refuses attackers and reports why. The attackers use only quinn, rustls and
//! sockets.
//!
//! Test names carry the number of the attack case:
//!
//! - A1 to A9: identity.
//! - A10 and A11: spoofed and replayed packets.
//! - A14 to A17 and A21: input from a compromised member.
//! - A12, A13 and all memory measurements: see `attack_memory.rs`.
//!
//! The client cases and the case of crossed hellos have no numbers.

pub(crate) use crate::cluster::receiver::TIMEOUT;

pub(crate) mod attacker;
mod bulk;
mod clients;
mod credentials;
mod datagrams;
mod frames;
mod greeting;
pub(crate) mod honest;
#[allow(dead_code, reason = "shared with `attack_memory.rs`, which needs the rest")]
pub(crate) mod initial;
pub(crate) mod wire;
