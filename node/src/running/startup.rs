//! Loads all that a node needs on this machine, before it changes anything.

use quorate::Config;
use quorate_backup::Schedule;

use crate::exit::Failure;
use crate::machine::Machine;
use crate::nodes::open;
use crate::plug_ins;
use crate::running::{etcd, http};

/// `config check` and `serve` share this. It does not open the data directory.
pub(crate) fn check(config: &Config, machine: &Machine) -> Result<(), Failure> {
    plug_ins::builder(config).check_start().map_err(open::failure)?;
    etcd::check(config, machine)?;
    http::check(config).map_err(Failure::usage)?;
    Schedule::check(&config.backup).map_err(Failure::usage)
}
