//! Recovery from the log and the checkpoint.

use std::time::Duration;

use super::factory::EngineFactory;
use super::world::{World, each_seed};

/// An engine that persisted nothing before a crash opens as if for the first time.
pub fn an_empty_log_opens_empty<F: EngineFactory>(factory: &F) {
    each_seed("an_empty_log_opens_empty", factory, |world| {
        for node in 0..world.nodes() {
            world.crash_keeping(node, 0);
            world.start(node);
        }
        world.offer(0);
    });
}

/// Without a checkpoint, a restart delivers everything from the first index on.
pub fn restart_redelivers_decided_batches<F: EngineFactory>(factory: &F) {
    each_seed("restart_redelivers_decided_batches", factory, |world| {
        for _ in 0..3 {
            for node in 0..world.nodes() {
                (0..4).for_each(|_| world.offer(node));
            }
            world.finish();
            // Crash all nodes at once, as in a power outage.
            (0..world.nodes()).for_each(|node| world.crash(node));
            (0..world.nodes()).for_each(|node| world.start(node));
            world.finish();
        }
    });
}

/// With a checkpoint, a restart delivers only the entries after it.
pub fn opening_begins_after_the_checkpoint<F: EngineFactory>(factory: &F) {
    each_seed("opening_begins_after_the_checkpoint", factory, |world| {
        for _ in 0..4 {
            for node in 0..world.nodes() {
                (0..3).for_each(|_| world.offer(node));
            }
            world.finish();
            let node = world.any_node();
            world.checkpoint(node);
            (0..world.random.usize(..4)).for_each(|_| world.offer(node));
            let passing = Duration::from_micros(world.random.u64(..10_000));
            world.pass(passing);
            world.crash(node);
            world.start(node);
        }
    });
}

/// An engine trims only as far as a checkpoint allows. After a restart it must not trim until the
/// next checkpoint.
pub fn trims_stay_below_what_a_checkpoint_allows<F: EngineFactory>(factory: &F) {
    each_seed("trims_stay_below_what_a_checkpoint_allows", factory, |world| {
        for _ in 0..12 {
            let node = world.any_node();
            (0..world.random.usize(1..6)).for_each(|_| world.offer(node));
            world.finish();
            let node = world.any_node();
            world.checkpoint(node);
            world.offer(node);
            world.finish();
            if world.random.u32(..3) == 0 {
                world.crash(node);
                world.start(node);
            }
        }
    });
}

/// All rules hold in a long mix of crashes, outages, partitions, slow disks, checkpoints and reads.
pub fn all_rules_hold_under_mixed_faults<F: EngineFactory>(factory: &F) {
    each_seed("all_rules_hold_under_mixed_faults", factory, run_faults);
}

/// Runs a random sequence of requests and faults, without healing at the end.
pub(super) fn run_faults<F: EngineFactory>(world: &mut World<'_, F>) {
    world.lossy(0.05, 0.02);
    for _ in 0..60 {
        let node = world.any_node();
        match world.random.u32(..16) {
            0 | 1 => world.crash(node),
            2..=4 => world.start(node),
            5 => world.isolate(node, true),
            6 => world.isolate(node, false),
            7 => world.stall_disk(node, true),
            8 => world.stall_disk(node, false),
            9 => world.checkpoint(node),
            10 | 11 => world.read(node),
            12 if world.random.u32(..4) == 0 => {
                (0..world.nodes()).for_each(|node| world.crash(node));
                (0..world.nodes()).for_each(|node| world.start(node));
            }
            _ => (0..world.random.usize(1..5)).for_each(|_| world.offer(node)),
        }
        let passing = match world.random.u32(..8) {
            0 => Duration::from_secs(2),
            _ => Duration::from_micros(world.random.u64(..8_000)),
        };
        world.pass(passing);
    }
}
