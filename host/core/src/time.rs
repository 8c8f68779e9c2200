//! Log time, calendar time and timers. The shell reads the clocks.

pub(crate) mod calendar;
pub(crate) mod deadline;
pub(crate) mod group_clock;
pub(crate) mod log_clock;
pub(crate) mod timers;
