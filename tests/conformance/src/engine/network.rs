//! Network partitions.

use std::time::Duration;

use super::factory::EngineFactory;
use super::world::each_seed;
use crate::skip::skip_case;

/// The group survives short and long one-way link failures.
pub fn group_survives_one_way_partitions<F: EngineFactory>(factory: &F) {
    each_seed("group_survives_one_way_partitions", factory, |world| {
        for _ in 0..30 {
            let (from, to) = (world.any_node(), world.any_node());
            let cut = world.random.u32(..3) > 0;
            world.cut(from, to, cut);
            let node = world.any_node();
            world.offer(node);
            world.read(node);
            let passing = match world.random.u32(..4) {
                0 => Duration::from_secs(1),
                _ => Duration::from_micros(world.random.u64(..20_000)),
            };
            world.pass(passing);
        }
    });
}

/// A node catches up after the others have trimmed the entries that it missed.
pub fn lagging_node_catches_up_after_log_trim<F: EngineFactory>(factory: &F) {
    each_seed("lagging_node_catches_up_after_log_trim", factory, |world| {
        let nodes = world.nodes();
        world.offer(0);
        world.finish();
        for _ in 0..3 {
            let away = world.any_node();
            match world.random.bool() {
                true => world.isolate(away, true),
                false => world.crash(away),
            }
            for _ in 0..5 {
                for node in (0..nodes).filter(|node| *node != away) {
                    (0..3).for_each(|_| world.offer(node));
                }
                world.pass(Duration::from_millis(800));
                for node in (0..nodes).filter(|node| *node != away) {
                    world.checkpoint_trimming(node, 1.0);
                }
            }
            world.offer(away);
            world.finish();
        }
    });
}

/// A node catches up on more bytes than fit in one message, so the engine must split them.
pub fn large_catch_up_fits_in_messages<F: EngineFactory>(factory: &F) {
    let case = "large_catch_up_fits_in_messages";
    if factory.nodes() < 2 {
        return skip_case(case, "it needs two nodes");
    }
    each_seed(case, factory, |world| {
        world.offer(0);
        world.finish();
        let proposer = world.proposing_node();
        world.isolate((proposer + 1) % world.nodes(), true);
        (0..4).for_each(|_| world.offer_large(proposer));
        world.pass(Duration::from_millis(200));
    });
}
