//! The members of a group, and every kind of membership change. Nothing here does I/O or uses the
//! core.
//!
//! ```text
//!   add:      learner (target: voter) --caught up--> voter
//!   replace:  learner (target: replace 2) --caught up--> joint {1 2 3} and {1 3 4} --> {1 3 4}
//!   remove:   voter or learner --> gone, and remembered for a while
//! ```
//!
//! | file | content |
//! |---|---|
//! | `plan.rs` | checks an operator's request, and chooses its first and its later steps |
//! | `goal.rs` | decides when the request has succeeded or failed |
//! | `change.rs` | a step as stored in the log, and its meaning to the core |
//! | `members.rs` | the replicated member list, and the effect of each step on it |
//! | `mark.rs` | the member list in a checkpoint |

mod change;
mod goal;
mod ids;
mod mark;
mod members;
mod plan;

pub(crate) use self::change::{Change, ChangeEntry, ConfigOp, TargetRole};
pub(crate) use self::goal::MemberGoal;
pub(crate) use self::ids::{Founder, Incarnation, NUMBER_MAX, RaftId};
pub(crate) use self::mark::{Mark, MarkCache};
pub(crate) use self::members::{MEMBERS_MAX, MemberEntry, Members, Removed};
pub(crate) use self::plan::{Action, NewLearner, Plan, Planner, next_step};
