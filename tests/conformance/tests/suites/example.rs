//! The driver of the example `custom_driver` passes the engine suite.

#[path = "../../../../examples/custom_driver/primary.rs"]
mod primary;

use quorate_conformance::EngineFactory;
use quorate_conformance::engine::engine;

use self::primary::Primary;

#[derive(Debug)]
struct Factory(usize);

impl EngineFactory for Factory {
    type Driver = Primary;

    fn nodes(&self) -> usize {
        self.0
    }

    fn seeds(&self) -> u64 {
        quorate_conformance::budget(2, 2, 100)
    }

    fn driver(&self) -> Primary {
        Primary
    }
}

#[test]
fn example_driver_passes() {
    for nodes in 1..=4 {
        engine(Factory(nodes));
    }
}
