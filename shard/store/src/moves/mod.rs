//! Moves namespaces between consensus groups while the cluster serves.
//!
//! ```text
//!   source:  Serving --Fence--> Leaving ------------------------Release--> Clearing --> Gone
//!                                  | Read                          ^
//!                                  v                               |
//!   target:  --Prepare--> Gone --Copy--> Arriving --last Copy--> Serving
//! ```
//!
//! Each action is a frame in one group, and takes effect only in the state that it names. A mover
//! keeps nothing: it looks at both groups and proposes the next action. Movers may therefore crash,
//! repeat actions or run concurrently.
//!
//! # Guarantees
//!
//! 1. **One owner.** At most one group applies a namespace's frames. The target's log decides a
//!    move: it either takes over with the last page, or declines. The source serves again only
//!    after the target has declined.
//! 2. **The state is unchanged**: rows, revision, change list and the namespace's log time. A move
//!    takes no revision.
//! 3. **Exactly once.** A frame id belongs to one group. A session proposes the payload to another
//!    group only after the first has rejected it as [moved](quorate_replicator::Moved).
//! 4. **Reads stay linearizable**, and are served throughout. Writes wait while the namespace is
//!    copied.

pub(crate) mod action;
pub(crate) mod apply;
mod pages;

pub use crate::client::moves::Moves;
pub use crate::client::moves::error::MoveError;
pub use crate::client::moves::location::Location;
