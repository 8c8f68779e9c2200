//! Access control: which principal may use which namespaces, and how much.
//!
//! ```text
//!   client --> Caller adds the principal --> log --> ShardMachine checks the Policy, then applies
//!   operator --> Access ------------------> a copy of the Policy in each group
//! ```
//!
//! A *principal* is the name of an authenticated client. The [`Policy`] holds the rules and limits
//! for all principals, and is replicated state. Once it has a rule, it denies whatever no rule
//! allows. Until then, each node enforces its [`DefaultRules`]. A node without default rules allows
//! everything.
//!
//! The state machine checks writes. The servers of a node check reads, against
//! [`Shards::policy`](crate::Shards::policy). `docs/access.md` is the manual.

pub(crate) mod change;
mod default_rules;
mod limit;
pub(crate) mod pattern;
pub(crate) mod policy;
pub(crate) mod policy_error;
pub(crate) mod principal;
pub(crate) mod principal_key;
pub(crate) mod published;
mod rates;
pub(crate) mod right;
pub(crate) mod runner;
mod signatures;
mod sizes;
mod state;
pub(crate) mod wire;

pub use crate::client::access::Access;
pub use crate::client::access::caller::Caller;
pub use crate::client::access::error::AccessError;
pub use crate::envelope::denial::{Denial, DenialKind};
pub use crate::extension::permission::Permission;
pub use default_rules::DefaultRules;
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
