//! Durability: a batch is durable before it is delivered, and is never lost afterwards.

use std::time::Duration;

use super::factory::EngineFactory;
use super::world::each_seed;

/// No new batch is delivered while a majority of disks are stalled. All are delivered afterwards.
pub fn deliveries_wait_for_their_write<F: EngineFactory>(factory: &F) {
    each_seed("deliveries_wait_for_their_write", factory, |world| {
        world.offer(0);
        world.finish();
        let (before, nodes) = (world.last_delivered(), world.nodes());
        let majority = nodes / 2 + 1;
        (0..majority).for_each(|node| world.stall_disk(node, true));
        (0..nodes).for_each(|node| world.offer(node));
        world.pass(Duration::from_secs(5));
        if world.last_delivered() != before {
            world.violation(0, "R2: a delivery waits until its write is durable");
        }
        // Writes that never became durable were never delivered, so losing them must be harmless.
        for node in 0..majority {
            world.crash_keeping(node, 0);
        }
    });
}

/// A crash at any moment, even with writes in flight, loses no delivered batch.
pub fn a_crash_loses_nothing_that_was_delivered<F: EngineFactory>(factory: &F) {
    each_seed("a_crash_loses_nothing_that_was_delivered", factory, |world| {
        for _ in 0..15 {
            let node = world.any_node();
            (0..world.random.usize(1..5)).for_each(|_| world.offer(node));
            let passing = Duration::from_micros(world.random.u64(..6_000));
            world.pass(passing);
            let node = world.any_node();
            match world.random.u32(..3) {
                0 => world.crash_keeping(node, 0),
                _ => world.crash(node),
            }
            if world.random.bool() {
                world.pass(Duration::from_millis(50));
            }
            world.start(node);
        }
    });
}
