//! The threads of a node besides those of its callers, and what passes between all of them.

pub(crate) mod after_rounds;
pub(crate) mod appliers;
pub(crate) mod carried;
pub(crate) mod command;
pub(crate) mod inbox;
pub(crate) mod lockstep;
pub(crate) mod parked;
pub(crate) mod placement;
pub(crate) mod read_threads;
pub(crate) mod results_writer;
pub(crate) mod runtime_time;
pub(crate) mod shared;
pub(crate) mod shutdown_error;
pub(crate) mod stepped_jobs;
pub(crate) mod sync;
pub(crate) mod waiters;
pub(crate) mod watchdog;
pub(crate) mod work_error;
pub(crate) mod workers;
