//! Backups to directories, and their restore.

mod harness;
mod locations;
mod refusals;
mod restore;
mod retention;
