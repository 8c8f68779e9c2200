//! Negative controls: each injects one bug around the engine, which the suite must detect.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use quorate_conformance::EngineFactory;
use quorate_conformance::engine::engine;
use quorate_driver_api::{
    Body, Demand, Engine, EngineDriver, EngineStatus, Index, Input, Now, Opening, Output, Placed,
    ReadAnswer,
};
use quorate_driver_raft::{RaftConfig, RaftDriver};
use quorate_replicator::Capabilities;
use quorate_replicator::support::panic_message;

/// The injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Control {
    /// Votes and acknowledgements are sent before their writes are durable.
    SendsEarly,
    /// Reads are served at the local applied index.
    ReadsLocally,
    /// A wiped disk keeps its old identity.
    KeepsIdentity,
    /// A restarted node forgets its votes and its log.
    ForgetsState,
    /// Writes are reported as durable immediately.
    SkipsFlush,
}

#[derive(Clone, Copy, Debug)]
struct Factory(Control);

impl EngineFactory for Factory {
    type Driver = Driver;

    fn driver(&self) -> Driver {
        Driver(self.0)
    }

    fn config(&self) -> RaftConfig {
        let mut config = RaftConfig::default();
        config.election_timeout = Duration::from_millis(100);
        config.heartbeat_interval = Duration::from_millis(20);
        config
    }

    fn changes_members(&self) -> bool {
        true
    }

    fn seeds(&self) -> u64 {
        8
    }
}

struct Driver(Control);

impl EngineDriver for Driver {
    const NAME: &'static str = "raft, broken";
    const CAPABILITIES: Capabilities = RaftDriver::CAPABILITIES;
    type Config = RaftConfig;

    fn open(
        &self,
        config: &RaftConfig,
        mut opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        match self.0 {
            Control::KeepsIdentity => opening.incarnation = [opening.node.number() as u8; 16],
            Control::ForgetsState if opening.checkpoint.is_none() => {
                opening.log.state = opening.log.state.filter(|_| opening.log.entries.is_empty());
                if opening.log.state.is_none() {
                    opening.log.entries.clear();
                }
            }
            _ => {}
        }
        let applied = opening.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index);
        let engine = RaftDriver.open(config, opening, out)?;
        let mut broken = Broken { engine, control: self.0, applied };
        broken.tamper_with(out);
        Ok(Box::new(broken))
    }
}

#[derive(Debug)]
struct Broken {
    engine: Box<dyn Engine>,
    control: Control,
    applied: Index,
}

impl Broken {
    fn tamper_with(&mut self, out: &mut Output) {
        if self.control == Control::SendsEarly {
            out.sends.iter_mut().for_each(|send| send.after = 0);
        }
    }
}

impl Engine for Broken {
    fn step(&mut self, now: Now, input: Input, out: &mut Output) {
        match (self.control, &input) {
            (Control::ReadsLocally, Input::Read(read)) => {
                return out.reads.push((*read, ReadAnswer::At(self.applied)));
            }
            (_, Input::Applied { index, .. }) => self.applied = *index,
            _ => {}
        }
        self.engine.step(now, input, out);
    }

    fn propose(&mut self, now: Now, batch: Body, out: &mut Output) -> Result<Placed, Body> {
        self.engine.propose(now, batch, out)
    }

    fn settle(&mut self, now: Now, out: &mut Output) {
        self.engine.settle(now, out);
        if self.control == Control::SkipsFlush {
            self.engine.step(now, Input::Durable(out.last_seq()), out);
            self.engine.settle(now, out);
        }
        self.tamper_with(out);
    }

    fn demand(&self) -> Demand {
        self.engine.demand()
    }

    fn status(&self) -> EngineStatus {
        self.engine.status()
    }
}

fn assert_detected(control: Control) {
    let run = catch_unwind(AssertUnwindSafe(|| engine(Factory(control))));
    let Err(panic) = run else { panic!("{control:?} passes the suite") };
    println!("{control:?}: {}", panic_message(&*panic));
}

macro_rules! controls {
    ($($name:ident: $control:ident;)*) => {
        $(#[test]
        fn $name() {
            assert_detected(Control::$control);
        })*
    };
}

controls! {
    early_sends_are_detected: SendsEarly;
    local_reads_are_detected: ReadsLocally;
    wiped_disk_with_old_identity_is_detected: KeepsIdentity;
    lost_state_is_detected: ForgetsState;
    unflushed_writes_are_detected: SkipsFlush;
}
