//! Lock tests: the state machine, a reference model, and clients in virtual time and on a node.

mod client;
mod election;
mod fork;
mod hostile;
mod inspection;
mod late;
mod leases;
mod lifecycle;
mod machine;
mod model;
mod node;
mod resume;
mod slow;
mod support;
