//! The log against a model: on each disk, through crashes, faults and corruption.

mod disks;
mod model;
mod properties;
mod requirements;
mod workload;
