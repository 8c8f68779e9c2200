//! The state and the operations that belong to a whole group, and to none of its namespaces.

pub(crate) mod fork;
pub(crate) mod group_query;
pub(crate) mod occupancy;
pub(crate) mod removal;
pub(crate) mod state_limit;
pub(crate) mod world;
