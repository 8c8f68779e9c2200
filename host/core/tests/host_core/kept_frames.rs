//! Kept frames wait in memory for the next checkpoint.

use std::time::Duration;

use quorate_driver_local::{Local, LocalConfig};
use quorate_replicator::{Bytes, Decision, Frame, Stateless};

use crate::harness::{Harness, config, frame};

#[test]
fn slow_checkpoint_slows_the_group_down_but_never_stops_it() {
    let mut config = config();
    config.checkpoint.log_bytes = 1 << 20;
    let (driver, log) = ((&Local, &LocalConfig::default()), (Vec::new(), 1));
    let mut harness = Harness::of_machine(Box::new(Stateless), 1, config, driver, log, None);
    harness.open_session(1);
    let (payload, mut serial) = (Bytes::from(vec![7; 1 << 20]), 0);
    // Returns how long the frames take, if time passes only when the core asks for it.
    let mut write_mib = |harness: &mut Harness, count: usize| {
        let began = harness.now;
        for _ in 0..count {
            serial += 1;
            let frame = Frame { settled: serial, payload: payload.clone(), ..frame(1, serial, "") };
            harness.propose(frame, Duration::from_secs(1));
            harness.run();
            while harness.proposed.is_empty() {
                harness.now = harness.core.wake_at(harness.now).expect("a frame waits");
                harness.run();
            }
            assert!(matches!(harness.proposed.remove(0), (_, Ok(Decision::Accept(_)))));
        }
        harness.now - began
    };
    assert_eq!(write_mib(&mut harness, 33), Duration::ZERO);
    assert_eq!(harness.jobs.len(), 1);
    assert_eq!(write_mib(&mut harness, 17).as_secs(), 2);
    harness.store();
    assert_eq!(write_mib(&mut harness, 4), Duration::ZERO);
}
