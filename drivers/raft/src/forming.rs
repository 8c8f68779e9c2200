//! The rules by which a cluster forms and heals itself, without sockets or clocks.
//!
//! ```text
//!   empty directory --Newcomer--> founder n1, n2, .. --founding--> voter
//!                       '-------> a random id --Healer--> learner --Healer--> voter
//! ```
//!
//! Nodes that have the cluster's secret exchange [`Introduction`]s. These rules only select ids and
//! ordinary membership changes, so the safety of the engine does not depend on them, with one
//! exception: a [`Newcomer`] must not found a second cluster. See `docs/decisions/0070`.
//!
//! The crate `quorate` and the simulator run these rules. They may change in any version.

mod addresses;
mod healer;
mod introduction;
mod newcomer;

pub use addresses::AddressBook;
pub use healer::Healer;
pub use introduction::{Introduction, RequestedRole};
pub use newcomer::{Enrolment, EnrolmentError, Newcomer, founder_ids};
