//! Access control: which principal may use which namespaces, and how much.
//!
//! ```text
//!   client --> Caller adds the principal --> log --> ShardMachine checks the Policy, then applies
//!   operator --> Access ------------------> a copy of the Policy in each group
//! ```
//!
//! A *principal* is the name of an authenticated client. The [`Policy`] holds the rules and limits
//! for all principals, and is replicated state. A policy without rules allows everything. Once it
//! has a rule, it denies whatever no rule allows.
//!
//! The state machine checks writes. The servers of a node check reads, against
//! [`Shards::policy`](crate::Shards::policy). `docs/access.md` is the manual.

mod caller;
mod change;
mod client;
mod denial;
mod error;
mod limit;
mod pattern;
mod policy;
mod policy_error;
mod principal;
mod principal_key;
mod published;
mod rates;
mod right;
mod signatures;
mod sizes;
mod state;
mod subscriber;
mod wire;

pub use crate::extension::permission::Permission;
pub use caller::Caller;
pub use client::Access;
pub use denial::{Denial, DenialKind};
pub use error::AccessError;
pub use limit::Limit;
pub use pattern::Pattern;
pub use policy::{POLICY_BYTES_MAX, Policy, Rule};
pub use policy_error::PolicyError;
pub use principal::{EVERYONE, ROOT};
pub use principal_key::PrincipalKey;
pub(crate) use published::Published;
pub use right::Right;
pub use signatures::Verifier;
pub(crate) use sizes::{SizeLimits, Totals, footprint};
pub(crate) use state::{AccessState, Admission};
pub use wire::{Attributed, is_policy_query, operation_of};
pub(crate) use wire::{CHANGE, is_change, without_principal};
#[doc(hidden)]
pub use {
    published::PolicyObserver,
    wire::{READ_REVOCATIONS, is_revocations_query},
};
