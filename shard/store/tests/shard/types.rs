//! Replicated types, on a machine that is driven by hand.

mod completions;
mod hidden_fields;
mod orders;
mod read_back;
mod shapes;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use proptest::prelude::*;
use quorate_replicator::{
    Bytes, ErrorKind, Frame, FrameId, LogTime, SessionId, ShardKey, StateMachine as _,
};
use quorate_shard::envelope::{encode_op, open_answer};
use quorate_shard::limits::{REPLY_BYTES_MAX, REQUEST_DEPTH_MAX};
use quorate_shard::state::{Context, Map, Replicated, wire};
use quorate_shard::{ColdLimits, Shards, ShardsBuilder, ShardsInternals as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes as ByteString;

use crate::cold::File;
use crate::idempotency::keyed;
use crate::support::{Harness, Store, cases, shard};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Shop {
    stock: Map<String, u32>,
    /// Maps that come and go, within a hash table.
    shelves: HashMap<u8, Map<u8, Map<u8, u8>>>,
    seen: HashSet<u8>,
    alarm: Option<LogTime>,
    rung: Vec<LogTime>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Stock(String, u32),
    Sell(String),
    Shelve(u8, u8),
    Unshelve(u8),
    Clear,
    Alarm { after_ms: u64 },
    Echo { bytes: usize },
    Draw,
    Again(Box<Self>),
}

impl Replicated for Shop {
    const NAME: &str = "shop";
    type Command = Command;
    type Reply = String;

    fn apply(&mut self, command: Command, context: &Context) -> String {
        match command {
            Command::Stock(item, count) => *self.stock.entry(item).or_default() += count,
            Command::Sell(item) => return format!("{:?}", self.stock.remove(&item)),
            Command::Shelve(shelf, item) => {
                let shelf = self.shelves.entry(shelf).or_default();
                shelf.entry(item).or_default().insert(item, item);
                self.seen.insert(item);
            }
            Command::Unshelve(shelf) => drop(self.shelves.remove(&shelf)),
            Command::Clear => self.stock.clear(),
            Command::Alarm { after_ms } => self.alarm = Some(context.log_time().plus_ms(after_ms)),
            Command::Echo { bytes } => {
                self.seen.insert(0);
                return "x".repeat(bytes);
            }
            Command::Draw => return format!("{} {}", context.random(), context.random()),
            Command::Again(command) => return self.apply(*command, context),
        }
        String::new()
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.alarm
    }

    fn on_deadline(&mut self, context: &Context) {
        self.rung.push(context.log_time());
        // The first time, the alarm is left in the past.
        self.alarm = self.alarm.filter(|_| self.rung.len() == 1);
    }
}

/// A value that each command replaces, and that replies with what it held before.
#[derive(Default, Serialize, Deserialize)]
struct Cell<T>(T);

impl<T: Default + Serialize + DeserializeOwned + Send + Sync + 'static> Replicated for Cell<T> {
    const NAME: &str = "cell";
    type Command = T;
    type Reply = T;

    fn apply(&mut self, new: T, _: &Context) -> T {
        std::mem::replace(&mut self.0, new)
    }
}

/// Stores a checkpoint. Returns the digest of its values, or why a host would not store it.
fn review(harness: &mut Harness) -> Result<u64, String> {
    let pairs = harness.machine.begin_checkpoint();
    let review = harness.machine.application().unwrap().review().unwrap();
    harness.store.merge(pairs);
    review.get().unwrap().as_ref().map(|digests| digests.total).map_err(ToString::to_string)
}

fn builder<T: Replicated>() -> ShardsBuilder {
    Shards::builder().register::<T>()
}

fn here() -> ShardKey {
    shard("acme/shop")
}

fn active<T: Replicated>(builder: ShardsBuilder) -> Harness {
    let mut harness = Harness::new(builder);
    harness.op(&shard("quorate/0"), wire::activation::<T>());
    harness
}

fn shop() -> Harness {
    active::<Shop>(builder::<Shop>())
}

fn operation(command: &Command) -> Bytes {
    wire::command::<Shop>(command).unwrap()
}

fn run(harness: &mut Harness, command: &Command) -> Result<String, quorate_replicator::Error> {
    wire::reply::<Shop>(&harness.op(&here(), operation(command)))
}

fn value(harness: &Harness) -> Shop {
    harness.shards.read_value(&here(), Shop::clone).unwrap()
}

fn stock(item: &str) -> Command {
    Command::Stock(item.into(), 1)
}

fn frame(payload: Bytes) -> Frame {
    Frame::new(FrameId { session: SessionId::new([1; 16]), serial: 1 }, here(), payload)
}

fn restore_error(store: &Store, builder: ShardsBuilder) -> String {
    builder.build().0.restore(&mut store.reader()).unwrap_err().to_string()
}

#[derive(Clone, Debug)]
enum Step {
    Run(Command),
    Remove,
    Pass(u64),
    Checkpoint,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    // Long keys are stored as their hashes.
    let item = || (0..60_usize).prop_map(|length| "k".repeat(length));
    prop_oneof![
        12 => item().prop_map(|item| Step::Run(stock(&item))),
        4 => item().prop_map(|item| Step::Run(Command::Sell(item))),
        4 => (0..5_u8, any::<u8>()).prop_map(|(at, item)| Step::Run(Command::Shelve(at, item))),
        1 => (0..5_u8).prop_map(|at| Step::Run(Command::Unshelve(at))),
        1 => prop_oneof![Just(Step::Run(Command::Clear)), Just(Step::Remove)],
        1 => (0..50_u64).prop_map(|after_ms| Step::Run(Command::Alarm { after_ms })),
        1 => Just(Step::Run(Command::Draw)),
        2 => (0..80_u64).prop_map(Step::Pass),
        2 => Just(Step::Checkpoint),
        1 => Just(Step::Restart),
    ]
}

proptest! {
    #![proptest_config(cases(48))]

    #[test]
    fn checkpoints_do_not_depend_on_earlier_ones(steps in prop::collection::vec(step(), 0..200)) {
        let (mut steady, mut busy) = (shop(), shop());
        for step in steps {
            let payload = match step {
                Step::Run(command) => operation(&command),
                Step::Remove => encode_op(wire::REMOVE, &(Shop::NAME,)),
                Step::Pass(ms) => {
                    steady.pass(ms);
                    busy.pass(ms);
                    continue;
                }
                Step::Checkpoint | Step::Restart => {
                    busy.checkpoint();
                    if matches!(step, Step::Restart) {
                        busy = busy.restored(builder::<Shop>());
                    }
                    continue;
                }
            };
            prop_assert_eq!(steady.op(&here(), payload.clone()), busy.op(&here(), payload));
            prop_assert_eq!(steady.changes(), busy.changes());
        }
        steady.checkpoint();
        busy.checkpoint();
        prop_assert_eq!(&steady.store, &busy.store);
        prop_assert_eq!(steady.shards.types(), busy.shards.types());
        prop_assert_eq!(value(&busy.restored(builder::<Shop>())), value(&steady));
    }

    #[test]
    fn map_behaves_like_a_btree_map(
        steps in prop::collection::vec((any::<bool>(), 0..3000_u16, 1..400_u16), 0..40),
        (from, to) in (0..3400_u16, 0..3400_u16),
    ) {
        let (mut map, mut model) = (Map::new(), BTreeMap::new());
        for (inserts, first, count) in steps {
            let (clone, before) = (map.clone(), model.clone());
            for key in first..first + count {
                match inserts {
                    true => prop_assert_eq!(map.insert(key, first), model.insert(key, first)),
                    false => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
            }
            prop_assert_eq!(map.pop_first(), model.pop_first());
            prop_assert_eq!(map.get_mut(&to).map(|it| *it = 7), model.get_mut(&to).map(|it| *it = 7));
            prop_assert!(clone.iter().eq(&before) && map.iter().eq(&model));
            prop_assert_eq!((map.len(), map.last_key_value()), (model.len(), model.last_key_value()));
            let wanted = || model.iter().filter(|(key, _)| (from..to).contains(key));
            prop_assert!(map.range(from..to).eq(wanted()));
            prop_assert!(map.range(from..to).rev().eq(wanted().rev()));
            prop_assert!(map.range(..=to).eq(model.range(..=to)));
        }
    }

    #[test]
    fn corrupt_checkpoint_never_panics(at: prop::sample::Index, byte: prop::sample::Index, new: u8) {
        let mut harness = shop();
        for command in [stock("a"), Command::Shelve(1, 2), Command::Alarm { after_ms: 5 }] {
            run(&mut harness, &command).unwrap();
        }
        harness.checkpoint();
        let key = at.get(&harness.store.0.keys().cloned().collect::<Vec<_>>()).clone();
        let mut value = harness.store.0.remove(&key).unwrap().to_vec();
        if new > 20 {
            *byte.get_mut(&mut value) = new;
            harness.store.0.insert(key, value.into());
        }
        let mut restored = Harness::new(builder::<Shop>());
        if restored.machine.restore(&mut harness.store.reader()).is_ok() {
            restored.pass(1000);
            restored.op(&here(), operation(&Command::Clear));
            restored.checkpoint();
        }
    }
}

#[test]
fn checkpoint_stores_only_the_changed_entries_as_they_were_when_it_began() {
    let mut harness = shop();
    for number in 0..2000 {
        run(&mut harness, &stock(&number.to_string())).unwrap();
    }
    harness.checkpoint();
    run(&mut harness, &stock("7")).unwrap();
    run(&mut harness, &Command::Sell("1500".into())).unwrap();
    let (pairs, frozen) = (harness.machine.begin_checkpoint(), value(&harness));
    run(&mut harness, &stock("7")).unwrap();
    let pairs: Vec<_> = pairs.collect();
    assert_eq!(pairs.iter().filter(|pair| pair.key[0] == 5).count(), 2);
    harness.store.merge(pairs.into_iter());
    assert_eq!(value(&harness.restored(builder::<Shop>())), frozen);
    assert_eq!(frozen.stock.get("7"), Some(&2));
}

type Stored<'a> = [(&'a [u8], &'a [u8]); 2];

#[track_caller]
fn assert_stores(harness: &mut Harness, expected: Stored<'_>) {
    harness.checkpoint();
    let (pairs, prefix) = (harness.store.0.iter(), b"\x05acme\0shop\0shop\0");
    let pairs = pairs.filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, &value[..])));
    assert_eq!(pairs.collect::<Vec<_>>(), expected);
}

/// Logs and checkpoints hold these bytes, and replies are hashed.
#[test]
fn formats_are_fixed() {
    let mut harness = shop();
    let plain = Bytes::from_static(b"\x01\x8c\0\x92\xa4shop\xc4\x0b\x81\xa5Stock\x92\xa1a\x01");
    let marked =
        Bytes::from_static(b"\x01\x8c\0\x92\xa4shop\xc4\x0c\xc1\x81\xa5Stock\x92\xa1a\x01");
    assert_eq!(operation(&stock("a")), marked);
    assert_eq!(shop().op(&here(), marked), b"\x01\0\xc4\x02\xc1\xa0"[..]);
    assert_eq!(harness.op(&here(), plain.clone()), b"\x01\0\xc4\x01\xa0"[..]);
    assert_eq!(
        run(&mut harness, &Command::Draw).unwrap(),
        "12216180688633177473 4358184037153382100"
    );
    let fields = b"\xc1\x85\xa5stock\xd4\0\0\xa7shelves\x80\xa4seen\x90\xa5alarm\xc0\xa4rung\x90";
    let marked: Stored<'_> = [(&[0; 8], fields), (b"\0\0\0\x01\xc1\xa1a", b"\xc1\x92\xa1a\x01")];
    assert_stores(&mut harness, marked);

    // A value of protocol version 4 stays as it is until it changes.
    let mut old = shop();
    old.protocol = 4;
    old.op(&here(), plain);
    let fields = b"\x85\xa5stock\x01\xa7shelves\x80\xa4seen\x90\xa5alarm\xc0\xa4rung\x90";
    for _ in 0..2 {
        assert_stores(&mut old, [(&[0; 8], fields), (b"\0\0\0\x01\xa1a", b"\x92\xa1a\x01")]);
        old = old.restored(builder::<Shop>());
    }
    run(&mut old, &Command::Draw).unwrap();
    assert_stores(&mut old, marked);
}

#[test]
fn deadline_is_never_early_and_one_left_in_the_past_is_paced() {
    let mut harness = shop();
    run(&mut harness, &Command::Alarm { after_ms: 50 }).unwrap();
    harness.checkpoint();
    let mut harness = harness.restored(builder::<Shop>());
    for ms in [49, 1, 99, 1, 500] {
        harness.pass(ms);
    }
    assert_eq!(value(&harness).rung, [50, 150].map(LogTime::from_ms));
    assert_eq!(harness.machine.next_deadline(), None);
}

#[test]
fn command_that_cannot_be_decoded_is_kept_out_of_the_log_and_changes_nothing() {
    let mut harness = shop();
    let nested = |depth| [b"\x81\xa5Again".repeat(depth), b"\xa5Clear".to_vec()].concat();
    let encode = |bytes: &[u8]| encode_op(wire::COMMAND, &(Shop::NAME, ByteString::new(bytes)));
    assert_eq!(harness.machine.knows(&frame(encode(&nested(REQUEST_DEPTH_MAX)))), Ok(()));
    for bytes in [&b"\x81\xa5Stock\x01"[..], b"\xa4Nope", b"", &nested(100_000)] {
        let problem = harness.machine.knows(&frame(encode(bytes))).unwrap_err();
        assert!(problem.contains("cannot be decoded as one of type `shop`"), "{problem}");
        assert!(open_answer(&harness.op(&here(), encode(bytes))).unwrap().is_err());
    }
    assert_eq!((harness.shards.state_bytes(), harness.shards.types()[0].values), (0, 0));
}

#[test]
fn reply_that_is_too_large_is_lost_but_its_command_is_applied() {
    let mut harness = shop();
    let error = run(&mut harness, &Command::Echo { bytes: REPLY_BYTES_MAX }).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ReplyLost);
    assert!(error.to_string().starts_with("applied, reply lost"), "{error}");
    assert!(value(&harness).seen.contains(&0));

    // A key keeps only short replies, but the first attempt gets its own.
    let long = keyed("ann", &operation(&Command::Echo { bytes: 5000 }));
    assert_eq!(wire::reply::<Shop>(&harness.op(&here(), long.clone())).unwrap().len(), 5000);
    assert!(harness.op(&here(), long).ends_with(b"\x01\0\xc0"));
}

#[test]
fn full_state_refuses_a_command_before_it_runs_or_not_at_all() {
    let limited = |bytes| active::<Shop>(builder::<Shop>().limit(|it| it.state_bytes_max = bytes));
    let mut harness = limited(1100);
    assert!(run(&mut harness, &stock("a")).unwrap_err().to_string().contains("state is full"));
    assert_eq!((value(&harness), harness.shards.state_bytes()), (Shop::default(), 0));

    let mut roomy = shop();
    run(&mut roomy, &stock("a")).unwrap();
    let mut full = limited(roomy.shards.state_bytes());
    run(&mut full, &stock("a")).unwrap();
    run(&mut full, &Command::Alarm { after_ms: 5 }).unwrap();
    let refused = full.op(&here(), keyed("ann", &operation(&stock("a"))));
    assert!(open_answer(&refused).unwrap().is_err(), "the key does not fit");
    assert_eq!(value(&full).stock.get("a"), Some(&1));
}

#[test]
fn value_keeps_its_namespace_until_it_is_removed() {
    let file = File::default();
    let builder = || builder::<Shop>().cold(file.clone(), ColdLimits::default());
    let mut harness = active::<Shop>(builder());
    run(&mut harness, &stock("a")).unwrap();
    harness.checkpoint();
    let mut harness = harness.restored(builder());
    harness.shards.cool(0).unwrap();
    assert_eq!((value(&harness).stock.len(), harness.shards.cold_status().namespaces), (1, 0));

    let remove_namespace = || encode_op(131, &());
    assert!(open_answer(&harness.op(&here(), remove_namespace())).unwrap().is_err());
    harness.op(&here(), encode_op(wire::REMOVE, &(Shop::NAME,)));
    assert!(open_answer(&harness.op(&here(), remove_namespace())).unwrap().is_ok());
    harness.checkpoint();
    assert!(harness.store.0.keys().all(|key| key[0] != 1 && key[0] != 5), "{:?}", harness.store);
}

/// Two versions of one program.
mod evolution {
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    struct Old {
        jobs: BTreeMap<u8, OldJob>,
        done: Map<u8, OldJob>,
        obsolete: Map<u8, u8>,
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct OldJob {
        id: u8,
    }

    #[derive(Serialize, Deserialize)]
    enum OldCommand {
        Add(u8),
    }

    impl Replicated for Old {
        const NAME: &str = "jobs";
        type Command = OldCommand;
        type Reply = u32;

        fn apply(&mut self, OldCommand::Add(id): OldCommand, context: &Context) -> u32 {
            self.jobs.insert(id, OldJob { id });
            self.done.insert(id, OldJob { id });
            self.obsolete.insert(id, id);
            context.version()
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    struct New {
        jobs: Map<u8, NewJob>,
        done: Map<u8, NewJob>,
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct NewJob {
        id: u8,
        #[serde(default)]
        priority: u8,
    }

    #[derive(Serialize, Deserialize)]
    enum NewCommand {
        Pause,
        Add(u8),
    }

    impl Replicated for New {
        const NAME: &str = "jobs";
        const VERSION: u32 = 2;
        type Command = NewCommand;
        type Reply = u32;

        fn apply(&mut self, command: NewCommand, context: &Context) -> u32 {
            if let NewCommand::Add(id) = command {
                self.jobs.insert(id, NewJob { id, priority: 0 });
                self.done.insert(id, NewJob { id, priority: 0 });
            }
            context.version()
        }
    }

    #[derive(Default, Serialize, Deserialize)]
    struct Careless {
        owner: String,
    }

    impl Replicated for Careless {
        const NAME: &str = "jobs";
        type Command = OldCommand;
        type Reply = ();

        fn apply(&mut self, _: OldCommand, _: &Context) {}
    }

    fn add(id: u8) -> Bytes {
        wire::command::<Old>(&OldCommand::Add(id)).unwrap()
    }

    #[test]
    fn stored_encoding_reaches_no_hash_and_an_upgrade_leaves_no_trace_of_it() {
        let [mut old, mut new] = [builder::<Old>(), builder::<New>()].map(active::<Old>);
        for id in 0..50 {
            assert_eq!(old.op(&here(), add(id)), new.op(&here(), add(id)));
            assert_eq!(old.changes(), new.changes());
        }
        old.checkpoint();
        new.checkpoint();
        assert_ne!(old.store, new.store);
        let mut upgraded = old.restored(builder::<New>());
        upgraded.checkpoint();
        assert_eq!(upgraded.store, new.store);
    }

    #[test]
    fn new_command_and_rule_begin_with_their_activation() {
        let mut new = Harness::new(builder::<New>());
        assert!(wire::is_not_active(&new.machine.validate(&frame(add(1))).unwrap_err()));
        new.op(&here(), wire::activation::<Old>());
        let pause = wire::command::<New>(&NewCommand::Pause).unwrap();
        assert!(wire::is_not_active(&new.machine.validate(&frame(pause.clone())).unwrap_err()));
        assert_eq!(wire::reply::<New>(&new.op(&here(), add(1))).unwrap(), 1);
        new.op(&here(), wire::activation::<New>());
        // A late copy of the first activation takes nothing back.
        new.op(&here(), wire::activation::<Old>());
        assert_eq!(new.machine.validate(&frame(pause.clone())), Ok(()));
        assert_eq!(wire::reply::<New>(&new.op(&here(), pause)).unwrap(), 2);
    }

    #[test]
    fn program_that_lacks_something_names_it() {
        let mut old = active::<Old>(builder::<Old>());
        old.op(&here(), add(1));
        old.checkpoint();
        let problem = restore_error(&old.store, builder::<Careless>());
        assert!(problem.contains("`owner`") && problem.contains("serde(default)"), "{problem}");
        assert!(restore_error(&old.store, Shards::builder()).contains("no type `jobs`"));

        let mut new = active::<New>(builder::<New>());
        new.checkpoint();
        let problem = restore_error(&new.store, builder::<Old>());
        assert!(problem.contains("version 2 of type `jobs`"), "{problem}");
        assert!(old.machine.knows(&frame(wire::activation::<New>())).is_err());
        let forced = AssertUnwindSafe(|| old.op(&here(), wire::activation::<New>()));
        assert!(catch_unwind(forced).is_err(), "it must not go on with the old rule");
    }
}
