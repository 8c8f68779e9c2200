//! A proposer that is far from the others loses its turn, and equal ones keep theirs.

use std::num::NonZeroU64;
use std::time::Duration;

use quorate_conformance::harness::batch;

use crate::harness::{Harness, Validators as _};

const TURN: u64 = 20;
const FAR: Duration = Duration::from_millis(50);

fn start(delay: Duration, far: Option<u64>) -> Harness {
    let mut harness = Harness::with(|it| it.with_rotate_every(NonZeroU64::new(TURN).unwrap()));
    (harness.delay, harness.far) = (delay, far.map(|node| (node, FAR)));
    harness
}

/// Decides batches until n1 has had and lost one turn. Returns the number of its heights.
fn turn_of_first(harness: &mut Harness) -> u64 {
    let mut heights = 0;
    loop {
        // `offer` would report waiting frames at each height, which looks like censorship.
        harness.offered.push(batch(harness.offered.len().to_string()));
        harness.connect(harness.engine(2).proposer().unwrap().number());
        harness.settle(&[2, 3]);
        match harness.engine(2).proposer().unwrap().number() {
            1 => heights += 1,
            _ if heights > 0 => return heights,
            _ => {}
        }
    }
}

#[test]
fn far_proposer_loses_its_turns_until_it_is_near_again() {
    let mut harness = start(Duration::from_millis(1), Some(1));
    assert_eq!(turn_of_first(&mut harness), 10);
    harness.delay = Duration::from_millis(10);
    let second = turn_of_first(&mut harness);
    assert!(second <= 4, "{second} heights");
    harness.far = None;
    assert_eq!(turn_of_first(&mut harness), TURN);
}

#[test]
fn proposer_keeps_its_turn_if_every_quorum_is_as_slow() {
    let mut needed = start(Duration::from_millis(1), Some(1));
    needed.stop(4);
    for mut harness in [start(FAR, None), needed] {
        assert_eq!(turn_of_first(&mut harness), TURN - 2);
        assert!(harness.observer.votes.iter().all(|vote| vote.round == 0));
    }
}
