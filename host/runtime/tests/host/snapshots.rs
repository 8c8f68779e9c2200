//! Snapshot transfers over the memory transport, with interruptions, refusals and crashes.

mod crashes;
mod fixture;
mod limits;
mod running;
mod transfers;
