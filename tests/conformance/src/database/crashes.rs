//! The cases that crash a database.

use quorate_services::state::database::{Database, Result};
use quorate_storage::Keep;

use super::factory::DatabaseFactory;
use super::instance::{Encoded, Instance, Place, case, commands_of, ensure, records_at};

/// A call of a node. The number is that of all commands in the database afterwards.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Applies commands that the following commit completes.
    Apply(u64),
    Commit(u64),
    Flush,
    Install(u64),
}

const INSTALLED: u64 = 9;
const COMMANDS: u64 = 14;

const STEPS: [Step; 10] = [
    Step::Apply(1),
    Step::Commit(2),
    Step::Flush,
    Step::Commit(4),
    Step::Apply(5),
    Step::Commit(6),
    Step::Install(INSTALLED),
    Step::Commit(11),
    Step::Flush,
    Step::Commit(12),
];

/// What a database without crashes does.
struct Expected {
    replies: Encoded,
    /// The content after each number of commands.
    contents: Vec<Encoded>,
    snapshot: Vec<u8>,
}

/// The numbers of commands that a crash may leave: those of the last flushed commit, and of all
/// that have begun since.
type Allowed = Vec<u64>;

/// After a kill, the database has the content and the records of one commit since its last flush.
pub fn kill_after_any_call_leaves_one_commit<F: DatabaseFactory>(factory: &F) {
    case("kill_after_any_call_leaves_one_commit", || {
        let (expected, place) = (Expected::new(factory)?, Place::new());
        let mut allowed = vec![0];
        expected.run(factory, &place, &mut allowed, |step, allowed| {
            let checked = expected.check(factory, &place.after_crash(Keep::All), allowed);
            checked.map_err(|problem| format!("after {step:?}: {problem}").into())
        })
    });
}

/// The same holds after a power cut, whichever writes survive it. This case tests nothing unless
/// the database uses the simulated disk.
pub fn power_cut_at_any_operation_leaves_one_commit<F: DatabaseFactory>(factory: &F) {
    case("power_cut_at_any_operation_leaves_one_commit", || {
        let expected = Expected::new(factory)?;
        for operation in 0.. {
            let (place, mut allowed) = (Place::new(), vec![0]);
            place.disk.cut_at(operation);
            let ran = expected.run(factory, &place, &mut allowed, |_, _| Ok(()));
            for keep in [Keep::None, Keep::Random, Keep::All] {
                let checked = expected.check(factory, &place.after_crash(keep), &allowed);
                checked.map_err(|it| format!("operation {operation}, keeping {keep:?}: {it}"))?;
            }
            if place.disk.ops() <= operation && ran.is_ok() {
                break;
            }
            ensure(place.disk.ops() >= operation, "the database fails only with its disk")?;
        }
        Ok(())
    });
}

impl Expected {
    fn new<F: DatabaseFactory>(factory: &F) -> Result<Self> {
        let place = Place::new();
        let mut instance = Instance::open(factory, &place)?;
        let mut this =
            Self { replies: vec![], contents: vec![instance.content()?], snapshot: vec![] };
        for number in 0..COMMANDS {
            if number == INSTALLED {
                this.snapshot = instance.snapshot()?;
            }
            this.replies.extend(instance.run(number..number + 1)?);
            this.contents.push(instance.content()?);
        }
        Ok(this)
    }

    /// Runs the steps until one fails, and calls `after` after each.
    fn run<F: DatabaseFactory>(
        &self,
        factory: &F,
        place: &Place,
        allowed: &mut Allowed,
        after: impl Fn(Step, &Allowed) -> Result<()>,
    ) -> Result<()> {
        let (mut instance, mut applied, mut committed) = (Instance::open(factory, place)?, 0, 0);
        for step in STEPS {
            match step {
                Step::Apply(until) => drop(instance.apply(applied..until)?),
                Step::Commit(until) => {
                    allowed.push(until);
                    instance.apply(applied..until)?;
                    instance.commit(committed, until)?;
                }
                Step::Install(commands) => {
                    allowed.push(commands);
                    instance.install(&self.snapshot[..], commands)?;
                }
                Step::Flush => {
                    instance.database.flush()?;
                    *allowed = vec![committed];
                }
            }
            match step {
                Step::Apply(until) => applied = until,
                Step::Commit(until) | Step::Install(until) => (applied, committed) = (until, until),
                Step::Flush => {}
            }
            after(step, allowed)?;
        }
        Ok(())
    }

    /// Restarts the database that a crash has left, and lets it catch up.
    fn check<F: DatabaseFactory>(
        &self,
        factory: &F,
        place: &Place,
        allowed: &Allowed,
    ) -> Result<()> {
        let mut instance =
            Instance::open(factory, place).map_err(|it| format!("no restart: {it}"))?;
        let records = instance.records()?;
        let commands = commands_of(&records);
        let lost = format!("a flush is durable: found {commands} commands, not one of {allowed:?}");
        ensure(allowed.contains(&commands), lost)?;
        ensure(records == records_at(commands), "all records are those of one commit")?;
        let is_atomic = instance.content()? == self.contents[commands as usize];
        ensure(is_atomic, "the content and the records are those of the same commit")?;
        let replies = instance.run(commands..COMMANDS)?;
        let goes_on = replies == self.replies[commands as usize..]
            && Some(&instance.content()?) == self.contents.last();
        ensure(goes_on, "the database goes on like one that has not crashed")
    }
}
