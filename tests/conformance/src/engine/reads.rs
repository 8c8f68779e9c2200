//! A linearizable read sees every batch delivered before the read started.

use std::time::Duration;

use super::factory::EngineFactory;
use super::world::each_seed;

/// Reads on any node are linearizable while batches are being decided.
pub fn reads_see_what_was_delivered_before<F: EngineFactory>(factory: &F) {
    each_seed("reads_see_what_was_delivered_before", factory, |world| {
        // Reading from an empty group must work, too.
        world.read(0);
        for _ in 0..30 {
            let node = world.any_node();
            world.offer(node);
            let passing = Duration::from_micros(world.random.u64(..5_000));
            world.pass(passing);
            let node = world.any_node();
            world.read(node);
        }
    });
}

/// A read on an isolated, restarted or stalled node may wait, but is never stale.
pub fn reads_survive_faults<F: EngineFactory>(factory: &F) {
    each_seed("reads_survive_faults", factory, |world| {
        for _ in 0..30 {
            let node = world.any_node();
            world.offer(node);
            match world.random.u32(..6) {
                0 => {
                    world.crash(node);
                    world.start(node);
                }
                1 => world.isolate(node, true),
                2 => world.isolate(node, false),
                3 => world.stall_disk(node, true),
                4 => world.stall_disk(node, false),
                _ => {}
            }
            let passing = Duration::from_micros(world.random.u64(..5_000));
            world.pass(passing);
            for node in 0..world.nodes() {
                world.read(node);
            }
        }
    });
}
