//! How a data directory becomes a member, and announces to other nodes which member it is.
//!
//! `founding` decides when a node becomes a member, `participation` persists that decision and
//! starts the core, and `hellos` sends the messages.

mod founding;
mod hellos;
mod local_node;
mod participation;

pub(crate) use self::hellos::HelloSender;
pub(crate) use self::local_node::LocalNode;
pub(crate) use self::participation::{Participation, ParticipationState};
