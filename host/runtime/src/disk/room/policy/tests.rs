use LogHolder::*;
use Urgency::*;

use super::*;

const MIB: u64 = 1 << 20;
const SEGMENT: u64 = 16 * MIB;

/// One group whose file holds one tree of 100 MiB, so that it needs about as much again. Its
/// segments hold the indexes 1 to 10, 11 to 20, and so on.
#[derive(Clone, Copy, Debug)]
struct Node {
    volume: Volume,
    demand: Demand,
}

impl Node {
    /// `room` is how many files of the log fit beside the checkpoint. Two of them are spares.
    fn new(room: u64, segments: u64, covered: Index) -> Self {
        let (mut demand, mut log) = (Demand::default(), LogUsage::default());
        (demand.file.file_bytes, demand.file.tree_bytes) = (100 * MIB, 100 * MIB);
        (demand.core.covered, demand.core.retained_from) = (covered, covered + 1);
        (demand.core.peers_below, demand.core.applied) = (covered + 1, 10 * segments);
        (log.segments, log.spares, log.bytes) = (segments, 2, (segments + 2) * SEGMENT);
        let volume = Volume {
            capacity: Some(demand.peak() + room * SEGMENT),
            segment_bytes: SEGMENT,
            spares: 2,
            log,
            may_trim_retained: true,
            is_backup_running: false,
            snapshot_lacks: 0,
        };
        Self { volume, demand }
    }

    fn with(mut self, change: impl FnOnce(&mut Volume, &mut Demand)) -> Self {
        change(&mut self.volume, &mut self.demand);
        self
    }

    fn shares(&self) -> Vec<SegmentShare> {
        let segments = self.volume.log.segments;
        Vec::from_iter((1..=segments).map(|number| share(segments - number, 10 * number)))
    }

    fn decide(&self) -> Actions {
        decide(&self.volume, &[self.demand], |_| self.shares())
    }
}

fn share(age: u64, last: Index) -> SegmentShare {
    let mut share = SegmentShare::default();
    (share.age, share.last, share.bytes) = (age, last, SEGMENT);
    share
}

#[test]
fn demands_yield_in_their_order() {
    // The log is two segments too long, and a checkpoint covers all but the active one.
    let tight = Node::new(12, 10, 90);
    let retains = |index| move |_: &mut Volume, it: &mut Demand| it.core.retained_from = index;
    let keeps_retained = |it: &mut Volume, _: &mut Demand| it.may_trim_retained = false;
    let unknown = |it: &mut Volume, _: &mut Demand| it.capacity = None;
    let pinned = |_: &mut Volume, it: &mut Demand| it.file.is_pinned = true;
    let stuck = |_: &mut Volume, it: &mut Demand| it.file.is_disk_full = true;
    let offered = |mib| move |it: &mut Volume, _: &mut Demand| it.snapshot_lacks = mib * MIB;
    #[rustfmt::skip]
    let table = [
        // The node, then: checkpoint, trim, missing MiB, holder.
        ("ample space", Node::new(100, 10, 0), Usual, 0, 0, None),
        ("a quarter is spent", Node::new(23, 6, 0), Soon, 0, 0, None),
        ("under a pin", Node::new(23, 6, 0).with(pinned), Usual, 0, 0, None),
        ("two thirds are spent", Node::new(18, 11, 0), Now, 0, 0, None),
        ("covered log counts as room", Node::new(23, 16, 140), Usual, 0, 0, None),
        ("a long log leaves headroom", Node::new(20, 16, 150), Usual, 20, 0, Some(Peer)),
        ("a peer", tight, Usual, 20, 0, Some(Peer)),
        ("a peer, with retention kept", tight.with(keeps_retained), Usual, 20, 0, Some(Peer)),
        ("a backup", tight.with(|it, _| it.is_backup_running = true), Usual, 20, 0, Some(Backup)),
        ("nobody", tight.with(|_, it| it.core.peers_below = 1), Usual, 20, 0, None),
        ("retention", tight.with(retains(1)), Usual, 20, 0, Some(Retention)),
        ("retention is kept", tight.with(retains(15)).with(keeps_retained), Usual, 14, 0, Some(Peer)),
        ("retention is too long", Node::new(11, 10, 90).with(retains(1)).with(keeps_retained), Usual, 0, 16, Some(Retention)),
        ("a damaged checkpoint", Node::new(11, 10, 90).with(|_, it| it.needs_log = true), Usual, 0, 16, Some(DamagedCheckpoint)),
        ("a trim will do", Node::new(9, 10, 90), Usual, 50, 0, Some(Peer)),
        ("a trim needs a checkpoint", Node::new(9, 10, 0), Now, 0, 48, Some(NextCheckpoint)),
        ("the state is too large", Node::new(5, 1, 0), Usual, 0, 16, Some(NextCheckpoint)),
        ("and has shrunk", Node::new(5, 1, 0).with(|_, it| it.core.has_shrunk = true), Now, 0, 16, Some(NextCheckpoint)),
        ("and its file has room", Node::new(5, 1, 0).with(|_, it| it.file.file_bytes = it.peak()), Usual, 0, 0, None),
        ("but has taken a spare", Node::new(2, 1, 0).with(|_, it| it.file.file_bytes = it.peak()).with(|it, _| it.log.spares = 1), Usual, 0, 0, None),
        ("the state grows", Node::new(12, 1, 0).with(|_, it| it.core.growth_bytes = 2 * MIB), Soon, 0, 0, None),
        ("an offered snapshot", Node::new(100, 10, 90).with(offered(40)), Usual, 30, 0, Some(Peer)),
        ("a snapshot that never fits", Node::new(100, 10, 90).with(offered(400)), Usual, 0, 0, None),
        ("unknown space", tight.with(unknown), Usual, 0, 0, None),
        ("and a full log", tight.with(unknown).with(|it, _| it.log.is_disk_full = true), Usual, 50, 0, Some(Peer)),
        ("and a failed checkpoint", tight.with(unknown).with(stuck), Usual, 90, 16, Some(Peer)),
        ("an estimate was too low", Node::new(20, 10, 90).with(stuck), Usual, 90, 16, Some(Peer)),
        ("a limit on the size of files", Node::new(100, 10, 90).with(stuck), Usual, 0, 0, None),
    ];
    for (name, node, urgency, through, missing, holder) in table {
        let Actions { groups, space, .. } = node.decide();
        let group = groups.first().copied().unwrap_or_default();
        assert_eq!(
            (group.urgency, group.trim_through, space.missing_bytes / MIB, space.log_holder),
            (urgency, through, missing, holder),
            "{name}"
        );
    }
}

#[test]
fn failed_checkpoint_raises_the_missing_space_to_what_it_needs() {
    for growth in [MIB, 100 * MIB, 10_000 * MIB] {
        let node = Node::new(3, 1, 0)
            .with(|_, it| (it.file.is_disk_full, it.file.unwritten_bytes) = (true, growth));
        let enlarged = node.volume.capacity.unwrap() + node.decide().space.missing_bytes;
        assert!(
            enlarged >= node.demand.file.peak_bytes(growth) + node.volume.log.bytes,
            "{growth}"
        );
    }
}

#[test]
fn only_a_failed_checkpoint_that_frees_space_or_takes_little_gets_a_spare() {
    let gets_a_spare = |is_disk_full, has_shrunk, tree_mib| {
        let node = Node::new(3, 1, 0).with(|volume, it| {
            (it.file.is_disk_full, it.core.has_shrunk) = (is_disk_full, has_shrunk);
            (it.file.tree_bytes, volume.capacity) = (tree_mib * MIB, Some(100 * MIB + 3 * SEGMENT));
        });
        node.decide().limit.needs_a_spare
    };
    assert!(gets_a_spare(true, true, 100) && gets_a_spare(true, false, 1));
    assert!(!gets_a_spare(true, false, 100) && !gets_a_spare(false, true, 100));
}

#[test]
fn pin_stays_while_the_pages_that_it_holds_fit() {
    let revokes = |node: Node, file_mib| {
        let pinned =
            node.with(|_, it| (it.file.is_pinned, it.file.file_bytes) = (true, file_mib * MIB));
        pinned.decide().revokes_pins
    };
    assert!(!revokes(Node::new(20, 2, 10), 200));
    assert!(revokes(Node::new(20, 14, 130), 200), "the log has the room");
    assert!(revokes(Node::new(40, 2, 10), 500), "the log would lose half of its room");
}

#[test]
fn file_is_rewritten_only_if_the_old_one_may_stay_beside_the_log() {
    let allows = |room, segments| Node::new(room, segments, 0).decide().allows_rewrites;
    assert_eq!([allows(19, 2), allows(18, 2), allows(19, 3)], [true, false, false]);
}

#[test]
fn pins_yield_before_writes_are_refused() {
    let revokes =
        |node: Node| node.with(|_, it| it.file.is_pinned = true).decide().groups[0].revokes_pins;
    assert!(revokes(Node::new(5, 1, 0)));
    assert!(!revokes(Node::new(9, 10, 0)), "the next checkpoint makes room");
}

#[test]
fn only_the_groups_in_the_oldest_segment_give_up_log() {
    let Node { mut volume, demand } = Node::new(13, 10, 90);
    volume.capacity = volume.capacity.map(|bytes| bytes + demand.peak());
    let shares = [vec![share(9, 5), share(1, 90)], vec![share(8, 90)]];
    let actions = decide(&volume, &[demand; 2], |group| shares[group].clone());
    assert_eq!(Vec::from_iter(actions.groups.iter().map(|it| it.trim_through)), [5, 0]);
    assert_eq!(actions.space.reserved_bytes, 2 * (demand.peak() - demand.file.file_bytes));
}

#[test]
fn group_without_frames_gets_a_checkpoint_only_for_much_log() {
    let Node { volume, demand } = Node::new(12, 10, 0).with(|_, it| it.core.is_unchanged = true);
    let urgency = |bytes| {
        let mut first = share(9, 1);
        first.bytes = bytes;
        decide(&volume, &[demand], |_| vec![first]).groups[0].urgency
    };
    assert_eq!([100, MIB].map(urgency), [Usual, Now]);
}

#[test]
fn exhausted_log_gets_more_files_only_to_finish_a_trim() {
    let files_max = |covered| {
        Node::new(10, 10, covered).with(|it, _| it.log.spares = 0).decide().limit.files_max
    };
    assert_eq!([0, 10, 100].map(files_max), [9, 9, 11]);
}

#[test]
fn writes_wait_only_if_a_checkpoint_makes_room() {
    let waits = |node: Node| {
        let actions = node.decide();
        assert!(actions.space.missing_bytes > 0);
        actions.checkpoints_suffice
    };
    let behind = Node::new(9, 10, 0);
    assert!(waits(behind));
    assert!(waits(Node::new(20, 10, 90).with(|_, it| it.file.is_disk_full = true)));
    assert!(waits(Node::new(9, 1, 0).with(|_, it| it.core.growth_bytes = 50 * MIB)));
    assert!(!waits(Node::new(5, 1, 0)), "the state is too large");
    assert!(!waits(behind.with(|_, it| it.needs_log = true)));
    assert!(!waits(behind.with(|_, it| it.file.is_disk_full = true)));
    assert!(!waits(behind.with(|it, _| it.may_trim_retained = false)));
}

#[test]
fn essential_writes_leave_the_last_spare() {
    let allows = |ready| Node::new(3, 2, 0).with(|it, _| it.log.spares = ready).decide();
    assert!(allows(1).allows_essential && !allows(0).allows_essential);
}

/// The figures are those of `docs/hardware.md`.
#[test]
fn size_in_the_manual_takes_writes_with_any_number_of_groups() {
    for groups in [1, 2, 64, 1024, u64::from(quorate_replicator::limits::GROUPS_MAX)] {
        for state in [0, MIB, 100 * MIB, 100_000 * MIB] {
            // Pages are half empty at worst, and even a tiny state needs several. Half of the state
            // is newer than the checkpoints.
            let mut demand = Demand::default();
            demand.file.tree_bytes = state / groups + (40 << 10);
            (demand.file.file_bytes, demand.core.growth_bytes) =
                (demand.file.peak_bytes(0), state / groups / 2);
            let mut volume = Node::new(0, 3, 0).volume;
            volume.capacity = Some(200 * MIB + groups * (256 << 10) + 8 * state);
            let actions = decide(&volume, &vec![demand; groups as usize], |_| vec![share(2, 1)]);
            assert_eq!(actions.space.missing_bytes, 0, "{state} bytes in {groups} groups");
        }
    }
}

#[test]
fn no_input_makes_the_log_take_the_reserve_or_lose_what_it_must_keep() {
    for seed in 0..20_000 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let segments = rng.u64(1..20);
        let node =
            Node::new(rng.u64(..30), segments, rng.u64(..10 * segments)).with(|volume, it| {
                (volume.may_trim_retained, volume.log.is_disk_full) =
                    (rng.bool(), rng.u8(..9) == 0);
                (it.needs_log, it.file.is_disk_full) = (rng.u8(..9) == 0, rng.u8(..9) == 0);
                (it.core.retained_from, it.core.growth_bytes) =
                    (rng.u64(1..200), rng.u64(..3) * MIB);
                volume.snapshot_lacks = rng.u64(..3) * 30 * MIB;
            });
        let (Node { volume, demand }, actions) = (node, node.decide());
        let group = actions.groups.first().copied().unwrap_or_default();
        let is_safe = group.trim_through <= demand.core.covered
            && (volume.may_trim_retained || group.trim_through < demand.core.retained_from)
            && (!demand.needs_log || group.trim_through == 0);
        assert!(is_safe, "seed {seed}: {actions:?}");

        let log_bytes = actions.limit.files_max * SEGMENT;
        let fits = Some(demand.peak() + log_bytes) <= volume.capacity;
        assert!(fits || actions.space.missing_bytes > 0, "seed {seed}: {actions:?}");

        // The advice of the problem `disk_space_low` must work.
        let enlarged = node.with(|volume, it| {
            volume.capacity = volume.capacity.map(|bytes| bytes + actions.space.missing_bytes);
            it.file.is_disk_full = false;
        });
        assert_eq!(enlarged.decide().space.missing_bytes, 0, "seed {seed}");
    }
}
