//! The harness that drives engines without a host. It serves quorate's own tests, and may change.
//!
//! A [`Node`] plays the host of one engine, and checks each output against the rules of
//! [`quorate_driver_api`]. It does nothing on its own: its owner decides when writes become
//! durable, messages arrive and timers fire.
//!
//! | owner | disks and links |
//! | --- | --- |
//! | the [engine suite](mod@crate::engine) | follow a seed |
//! | [`Group`] | are instant and reliable, so that a test places each fault itself |
//! | the transcripts of the Raft driver | act only on a command |

mod batch;
mod group;
mod log_model;
mod node;

pub use batch::{batch, batch_of};
pub use group::{Group, Host, Observer};
pub use log_model::LogModel;
pub use node::{Node, Running};
