//! Integration tests of the log, of checkpoints, and of their damage.

mod checkpoint;
mod damage;
mod log;
mod log_thread;
