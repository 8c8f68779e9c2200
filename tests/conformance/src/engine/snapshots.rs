//! Snapshots for a node whose log is intact.

use std::cell::OnceCell;
use std::time::Duration;

use quorate_driver_api::EngineDriver as _;
use quorate_replicator::Capability;

use super::factory::EngineFactory;
use super::world::each_seed;
use crate::skip::skip_case;

/// Long enough to decide a batch, and to retransmit a message.
const PAUSE: Duration = Duration::from_millis(500);

/// A node keeps the entries that it has acknowledged while an older snapshot was on its way.
pub fn late_snapshot_keeps_acknowledged_entries<F: EngineFactory>(factory: &F) {
    let case = "late_snapshot_keeps_acknowledged_entries";
    if factory.nodes() < 3 {
        return skip_case(case, "it needs three nodes");
    }
    each_seed(case, factory, |world| {
        world.offer(0);
        world.finish();
        let (nodes, proposer) = (world.nodes(), world.proposing_node());
        let slow = (proposer + 1) % nodes;
        world.stall_disk(slow, true);
        world.offer(proposer);
        world.pass(PAUSE);
        // The next batch has no majority without the slow node.
        (nodes / 2 + 1..nodes).for_each(|it| world.isolate((proposer + it) % nodes, true));
        world.offer(proposer);
        world.pass(PAUSE);
        world.hold_snapshots();
        (0..nodes).filter(|it| *it != slow).for_each(|it| world.checkpoint_trimming(it, 1.0));
        world.pass(PAUSE);
        world.stall_disk(slow, false);
        world.pass(PAUSE);
        // The node may forget which entries are decided, so that the snapshot looks new.
        world.crash_keeping(slow, 0);
        world.start(slow);
        world.release_snapshots();
        world.pass(PAUSE);
    });
}

/// A follower that has lost its state, but not its log, gets a snapshot, even in an idle group.
///
/// It also does while batches are in flight, which the group may be unable to decide without it.
///
/// The case is skipped if the engine refuses
/// [`request_snapshot`](quorate_driver_api::Engine::request_snapshot).
pub fn lost_state_is_replaced_by_a_snapshot<F: EngineFactory>(factory: &F) {
    let (case, refusal) = ("lost_state_is_replaced_by_a_snapshot", OnceCell::new());
    if factory.nodes() < 2 {
        return skip_case(case, "it needs two nodes");
    }
    each_seed(case, factory, |world| {
        // The loss must meet the batches at different steps of the protocol.
        let busy = [(false, true); 4];
        for (has_checkpoint, is_busy) in [(false, false), (true, false)].into_iter().chain(busy) {
            (0..3).for_each(|_| world.offer(0));
            world.finish();
            let (nodes, proposer) = (world.nodes(), world.proposing_node());
            if has_checkpoint {
                (0..nodes).for_each(|node| world.checkpoint(node));
            }
            if is_busy {
                (0..8).for_each(|_| world.offer(proposer));
                let passing = Duration::from_micros(world.random.u64(..10_000));
                world.pass(passing);
            }
            if let Err(reason) = world.lose_state((proposer + 1) % nodes) {
                refusal.get_or_init(|| reason);
                return;
            }
            world.finish();
        }
        world.offer(0);
    });
    if let Some(reason) = refusal.get() {
        let is_stated = F::Driver::CAPABILITIES.offers(Capability::Repair);
        assert!(!is_stated, "{case}: the driver offers repair, but a follower refuses: {reason}");
        skip_case(case, reason);
    }
}
