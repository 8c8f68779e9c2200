//! The simulation of an application's type passes correct types, and names the bugs of others.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::{self, Debug};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_replicator::LogTime;
use quorate_shard::state::{Context, Map, Replicated};
use quorate_sim::{Coverage, Driver, Rng, Simulation};
use rust_decimal::Decimal;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

const DRIVERS: [Driver; 3] = [Driver::Local, Driver::Raft, Driver::Quorum];

/// The account that may be overdrawn.
const MINT: u8 = 0;

/// A bank. Each copy with a bug has an `X` that acts after a transfer.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Bank<X> {
    balances: BTreeMap<u8, i64>,
    extra: X,
}

#[derive(Debug, Serialize, Deserialize)]
struct Transfer {
    from: u8,
    to: u8,
    amount: i64,
}

trait Extra: Debug + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn after(&mut self, transfer: &Transfer, balances: &mut BTreeMap<u8, i64>);
}

impl Extra for () {
    fn after(&mut self, _: &Transfer, _: &mut BTreeMap<u8, i64>) {}
}

impl<X: Extra> Replicated for Bank<X> {
    const NAME: &str = "bank";
    type Command = Transfer;
    type Reply = Result<(), i64>;

    fn apply(&mut self, transfer: Transfer, _: &Context) -> Self::Reply {
        let balance = self.balances.entry(transfer.from).or_default();
        if transfer.from != MINT && *balance < transfer.amount {
            return Err(*balance);
        }
        *balance -= transfer.amount;
        *self.balances.entry(transfer.to).or_default() += transfer.amount;
        self.extra.after(&transfer, &mut self.balances);
        Ok(())
    }
}

fn transfer(random: &mut Rng) -> Transfer {
    Transfer { from: random.u8(..3), to: random.u8(..4), amount: random.i64(1..100) }
}

fn bank<X: Extra>() -> Simulation<Bank<X>> {
    Simulation::<Bank<X>>::new(|random, _| transfer(random))
        .invariant("money is conserved", |bank| bank.balances.values().sum::<i64>() == 0)
}

/// Asserts that the report on a copy of the bank has all `fragments`, and that its seed repeats it.
#[track_caller]
fn assert_named<X: Extra>(driver: Driver, fragments: &[&str]) {
    let failure = bank::<X>().driver(driver).try_run().expect_err("the bug is found");
    let (seed, report) = (failure.seed(), failure.to_string());
    println!("{report}");
    let repeat = format!(".driver(Driver::{driver:?}).seeds([{seed}])");
    let again = bank::<X>().driver(driver).seeds([seed]).try_run().unwrap_err().to_string();
    for fragment in fragments.iter().chain([&&*repeat]) {
        assert!(report.contains(fragment) && again.contains(fragment), "{fragment:?} in {again}");
    }
    let command =
        |report: &str| report.lines().find(|it| it.contains("fails at")).map(String::from);
    assert!(command(&report).is_some_and(|line| line.contains("Transfer { from: ")));
    assert_eq!(command(&again), command(&report));
}

fn count(coverage: &Coverage, name: &str) -> u64 {
    coverage.cases().find(|(case, _)| *case == name).map_or(0, |(_, count)| count)
}

#[test]
fn correct_bank_passes_under_each_driver() {
    for driver in DRIVERS {
        bank::<()>().driver(driver).seeds(0..2).run();
    }
}

#[test]
fn iteration_of_a_hash_map_is_named() {
    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Lottery {
        tickets: HashMap<u8, u32>,
        winner: Option<u8>,
    }
    impl Extra for Lottery {
        fn after(&mut self, transfer: &Transfer, _: &mut BTreeMap<u8, i64>) {
            *self.tickets.entry(transfer.to).or_default() += 1;
            self.winner = self.tickets.keys().next().copied();
        }
    }
    assert_named::<Lottery>(Driver::Raft, &["cause: iteration of a `HashMap`", "extra.winner"]);
}

#[test]
fn map_whose_entries_share_a_lock_is_named() {
    #[derive(Clone, Debug, Default, Deserialize)]
    #[serde(from = "Mutex<u32>")]
    struct Shared(Arc<Mutex<u32>>);
    impl From<Mutex<u32>> for Shared {
        fn from(count: Mutex<u32>) -> Self {
            Self(count.into())
        }
    }
    impl Serialize for Shared {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            self.0.serialize(to)
        }
    }
    impl Extra for Map<u8, Shared> {
        fn after(&mut self, _: &Transfer, _: &mut BTreeMap<u8, i64>) {
            *self.entry(7).or_default().0.lock().unwrap() += 1;
        }
    }
    assert_named::<Map<u8, Shared>>(Driver::Local, &["`self.extra[7]`", "shares something"]);
}

#[test]
fn hash_set_that_the_encoder_cannot_see_is_named() {
    #[derive(Debug, Default, Deserialize)]
    struct Payees {
        all: HashSet<u8>,
    }
    impl Serialize for Payees {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            to.collect_map([("all", Vec::from_iter(&self.all))])
        }
    }
    impl Extra for Payees {
        fn after(&mut self, transfer: &Transfer, _: &mut BTreeMap<u8, i64>) {
            self.all.insert(transfer.to);
        }
    }
    assert_named::<Payees>(Driver::Local, &["`self.extra.all` has another order"]);
}

impl Extra for Vec<Decimal> {
    fn after(&mut self, _: &Transfer, _: &mut BTreeMap<u8, i64>) {
        self.push(-Decimal::new(0, 2));
    }
}

#[test]
fn negative_zero_passes() {
    bank::<Vec<Decimal>>().seeds(20..22).run();
}

#[test]
fn wall_clock_that_no_reply_shows_is_named() {
    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Stamped {
        changed: Option<SystemTime>,
    }
    impl Extra for Stamped {
        fn after(&mut self, _: &Transfer, _: &mut BTreeMap<u8, i64>) {
            self.changed = Some(SystemTime::now());
        }
    }
    assert_named::<Stamped>(Driver::Quorum, &["cause: the wall clock", "extra.changed"]);
}

#[test]
fn wall_clock_in_whole_seconds_is_named() {
    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Stamped {
        seconds: u64,
    }
    impl Extra for Stamped {
        fn after(&mut self, _: &Transfer, _: &mut BTreeMap<u8, i64>) {
            self.seconds = UNIX_EPOCH.elapsed().unwrap().as_secs();
        }
    }
    assert_named::<Stamped>(Driver::Local, &["cause: the wall clock", "extra.seconds"]);
}

#[test]
fn field_that_serde_skips_is_named() {
    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Counted {
        #[serde(skip)]
        transfers: u64,
    }
    impl Extra for Counted {
        fn after(&mut self, _: &Transfer, _: &mut BTreeMap<u8, i64>) {
            self.transfers += 1;
        }
    }
    let problem =
        "has `self.extra.transfers: 1`, and a restarted one has `self.extra.transfers: 0`";
    assert_named::<Counted>(Driver::Raft, &["cause: a field that serde skips", problem]);
}

/// A field that neither serde nor `Debug` shows.
#[derive(Default, Serialize, Deserialize)]
struct Hidden<const CHANGES_RESULTS: bool> {
    #[serde(skip)]
    last_payee: Option<u8>,
}

impl<const CHANGES_RESULTS: bool> Debug for Hidden<CHANGES_RESULTS> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hidden").finish_non_exhaustive()
    }
}

impl<const CHANGES_RESULTS: bool> Extra for Hidden<CHANGES_RESULTS> {
    fn after(&mut self, transfer: &Transfer, balances: &mut BTreeMap<u8, i64>) {
        if self.last_payee.replace(transfer.to).is_some() && CHANGES_RESULTS {
            *balances.entry(MINT).or_default() -= 1;
            *balances.entry(9).or_default() += 1;
        }
    }
}

#[test]
fn skipped_field_that_debug_hides_fails_only_if_it_changes_a_result() {
    assert_named::<Hidden<true>>(Driver::Local, &["cause: a field that serde skips", "balances"]);
    bank::<Hidden<false>>().driver(Driver::Local).seeds(20..22).run();
}

#[test]
fn value_that_cannot_be_decoded_is_named() {
    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Flagged {
        // This needs `default`, too.
        #[serde(skip_serializing_if = "Clone::clone")]
        is_used: bool,
    }
    impl Extra for Flagged {
        fn after(&mut self, _: &Transfer, _: &mut BTreeMap<u8, i64>) {
            self.is_used = true;
        }
    }
    assert_named::<Flagged>(Driver::Local, &["cause: `Serialize` and", "missing field `is_used`"]);
}

#[test]
fn panic_is_named() {
    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Strict;
    impl Extra for Strict {
        fn after(&mut self, transfer: &Transfer, _: &mut BTreeMap<u8, i64>) {
            assert!(transfer.from != transfer.to, "a transfer to its own account");
        }
    }
    assert_named::<Strict>(Driver::Raft, &["cause: a panic", "a transfer to its own account"]);
}

#[test]
fn broken_invariant_is_named() {
    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Fee;
    impl Extra for Fee {
        fn after(&mut self, transfer: &Transfer, balances: &mut BTreeMap<u8, i64>) {
            *balances.entry(transfer.to).or_default() -= transfer.amount / 80;
        }
    }
    assert_named::<Fee>(Driver::Raft, &["cause: a broken invariant", "\"money is conserved\""]);
}

#[test]
fn panic_of_the_generator_is_reported_with_its_seed() {
    let richest = |_: &mut Rng, bank: &Bank<()>| Transfer {
        from: *bank.balances.keys().next().expect("no account"),
        to: 0,
        amount: 1,
    };
    let report = Simulation::new(richest).seeds([3]).try_run().unwrap_err().to_string();
    for fragment in ["seed 3", "no account", "cause: the generator"] {
        assert!(report.contains(fragment), "{report}");
    }
}

/// Leases of an hour, with random tokens. The hash map is used only for lookups.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Leases {
    by_end: Map<(LogTime, u8), u64>,
    tokens: HashMap<u8, u64>,
}

impl Replicated for Leases {
    const NAME: &str = "leases";
    type Command = u8;
    type Reply = u64;

    fn apply(&mut self, name: u8, context: &Context) -> u64 {
        *self.tokens.entry(name).or_insert_with(|| {
            let token = context.random();
            self.by_end.insert((context.log_time().plus_ms(3_600_000), name), token);
            token
        })
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.by_end.first_key_value().map(|((end, _), _)| *end)
    }

    fn on_deadline(&mut self, context: &Context) {
        while self.next_deadline().is_some_and(|end| end <= context.log_time()) {
            let ((_, name), _) = self.by_end.pop_first().unwrap();
            self.tokens.remove(&name);
        }
    }
}

#[test]
fn type_with_maps_distant_deadlines_and_random_numbers_passes_under_each_driver() {
    for driver in DRIVERS.into_iter().take(quorate_conformance::budget(1, 3, 3)) {
        let mut missing = vec!["commands", "deadlines", "faults", "checkpoints"];
        if driver != Driver::Local {
            missing.extend(["snapshots", "membership changes", "reads"]);
        }
        for seed in 100..140 {
            let coverage = Simulation::<Leases>::new(|random, _| random.u8(..12))
                .invariant("each lease ends", |leases| leases.by_end.len() == leases.tokens.len())
                .driver(driver)
                .seeds(seed..seed + 1)
                .try_run()
                .unwrap();
            missing.retain(|case| count(&coverage, case) == 0);
            if missing.is_empty() {
                break;
            }
        }
        assert!(missing.is_empty(), "{driver:?} has no {missing:?}");
    }
}

#[test]
fn deadline_that_repeats_forever_lets_a_run_end() {
    #[derive(Debug, Default, Serialize, Deserialize)]
    struct Ticker(LogTime);
    impl Replicated for Ticker {
        const NAME: &str = "ticker";
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): (), _: &Context) {}

        fn next_deadline(&self) -> Option<LogTime> {
            Some(self.0 + Duration::from_millis(50))
        }

        fn on_deadline(&mut self, context: &Context) {
            self.0 = context.log_time();
        }
    }
    for driver in DRIVERS {
        Simulation::<Ticker>::new(|_, _| ()).driver(driver).seeds(0..2).run();
    }
}
