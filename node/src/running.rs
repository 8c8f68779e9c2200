//! The commands that run nodes.

pub(crate) mod config_command;
pub(crate) mod dev;
pub(crate) mod etcd;
pub(crate) mod etcd_args;
#[cfg(feature = "etcd")]
pub(crate) mod etcd_import;
pub(crate) mod http;
pub(crate) mod kill_leader;
pub(crate) mod serve;
pub(crate) mod serve_args;
mod startup;
pub(crate) mod supervisor;
