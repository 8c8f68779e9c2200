//! The drivers and transports of this program, which all its commands use.

use std::sync::OnceLock;

use quorate::plugin::{Tolerance, Transports};
use quorate::{Config, Drivers, NodeBuilder, builtin};

static PLUG_INS: OnceLock<PlugIns> = OnceLock::new();

pub(crate) struct PlugIns {
    pub(crate) drivers: Drivers,
    pub(crate) transports: Transports,
}

impl Default for PlugIns {
    fn default() -> Self {
        Self { drivers: builtin::drivers(), transports: builtin::transports() }
    }
}

impl PlugIns {
    /// A process runs one command, so a later call has no effect.
    pub(crate) fn install(self) {
        PLUG_INS.get_or_init(|| self);
    }
}

fn installed() -> &'static PlugIns {
    PLUG_INS.get_or_init(PlugIns::default)
}

pub(crate) fn drivers() -> &'static Drivers {
    &installed().drivers
}

/// Returns the fault tolerance that the driver with this name declares.
pub(crate) fn tolerance(driver: &str) -> Option<Tolerance> {
    Some(drivers().capabilities(driver)?.tolerance())
}

/// Returns a builder that checks or opens the configured node.
pub(crate) fn builder(config: &Config) -> NodeBuilder {
    let PlugIns { drivers, transports } = installed();
    NodeBuilder::new(config.clone()).drivers(drivers.clone()).transports(transports.clone())
}
