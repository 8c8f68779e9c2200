//! Edits on one node with a directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate::builtin::{self, SwitchOptions};
use quorate::kv::PutOptions;
use quorate::state::{Context, Migration, Replicated};
use quorate::status::Timeline;
use quorate::testing::TokioClock;
use quorate::{CloseError, Config, LogTime, Node, NodeBuilder, ShardKey, StateMachine};
use serde::{Deserialize, Serialize};

use super::{Both, Edited, Mail, One, Renamed, Users, add_users, addresses, shard};
use crate::cluster::MINUTE;

pub(super) const DRIVERS: [&str; 3] = ["local", "raft", "quorum"];

pub(super) struct Data(pub(super) Config, tempfile::TempDir);

impl Data {
    /// Returns the data of three commands. Only a node that `closes` makes a checkpoint.
    pub(super) async fn new(driver: &str, closes: bool) -> Self {
        let data = Self::empty(driver);
        let node = data.open::<Users>().await;
        add_users(&node, 3).await;
        if closes { node.close().await } else { node.backend().close().await }.unwrap();
        data
    }

    pub(super) fn empty(driver: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config::in_dir(folder.path().join("data"));
        (config.driver.kind, config.log.segment_bytes) = (driver.into(), 8 << 20);
        // With this interval, only `Node::close` makes a last checkpoint.
        config.checkpoint.interval = 60 * MINUTE;
        Self(config, folder)
    }

    pub(super) fn builder<T: Replicated>(&self) -> NodeBuilder {
        NodeBuilder::new(self.0.clone()).clock(Arc::new(TokioClock::new())).register::<T>()
    }

    pub(super) async fn open<T: Replicated>(&self) -> Node {
        self.builder::<T>().open().await.unwrap()
    }

    pub(super) async fn refusal<T: Replicated>(&self) -> String {
        self.builder::<T>().open().await.unwrap_err().to_string()
    }
}

pub(super) fn machine<T: Replicated>(_: quorate::GroupId) -> Box<dyn StateMachine> {
    Box::new(builtin::shards().register::<T>().build().0)
}

pub(super) fn named(folder: &Path, prefix: &str) -> Vec<PathBuf> {
    let all = std::fs::read_dir(folder).unwrap().map(Result::unwrap);
    all.filter(|it| it.file_name().to_str().unwrap().starts_with(prefix))
        .map(|it| it.path())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn other_reply_opens_after_a_close_and_is_no_damage() {
    for driver in DRIVERS {
        let data = Data::new(driver, true).await;
        let node = data.open::<Edited<1>>().await;
        assert_eq!((addresses::<1>(&node).await, node.status().groups[0].log_first), (3, 1));
        node.close().await.unwrap();
        let is_outdated = [machine::<Users>, machine::<Edited<1>>].map(|it| {
            builtin::drivers().verify(&data.0, Some(&it)).unwrap()[0].outdated_log.is_some()
        });
        assert_eq!(is_outdated, [false, true], "{driver}");
    }
}

#[tokio::test(start_paused = true)]
async fn override_accepts_the_reported_difference_once_and_no_other() {
    for driver in DRIVERS {
        let data = Data::new(driver, false).await;
        let refusal = data.refusal::<Edited<1>>().await;
        assert!(refusal.contains("the command `Add` of type `users`"), "{refusal}");
        let id = refusal.split('"').nth(1).unwrap();
        let elsewhere = Data::new(driver, false).await;
        for other in [data.builder::<Edited<2>>(), elsewhere.builder::<Edited<1>>()] {
            let refusal = other.accept_other_outcomes(id).open().await.unwrap_err().to_string();
            assert!(refusal.contains(&format!("--accept-other-outcomes {id},g0/")), "{refusal}");
        }
        for _ in 0..2 {
            let node = data.builder::<Edited<1>>().accept_other_outcomes(id).open().await.unwrap();
            assert_eq!(addresses::<1>(&node).await, 3, "{driver}");
            assert_ne!(node.status().groups[0].timeline, Timeline::FIRST);
            node.close().await.unwrap();
            assert_eq!(named(data.1.path(), "data").len(), 1);
            assert_eq!(named(&data.0.node.data_dir, "data.before").len(), 1);
            // The copy is guarded, too, once it has taken the place of the directory.
            let copy = data.0.node.data_dir.join("data.before-switch-1");
            assert!(copy.join("RESULTS").exists(), "{driver}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn override_in_a_file_works_once() {
    let data = Data::new("raft", false).await;
    let (refusal, directory) = (data.refusal::<Edited<1>>().await, &data.0.node.data_dir);
    // PowerShell writes this.
    let text = format!("\u{feff}\"{}\"\r\n", refusal.split('"').nth(1).unwrap());
    let bytes = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    std::fs::write(directory.join("CONSENT"), bytes).unwrap();
    assert_eq!(addresses::<1>(&data.open::<Edited<1>>().await).await, 3);
    let counts = ["kept-", "data.before", "CONSENT"].map(|it| named(directory, it).len());
    assert_eq!(counts, [0, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn new_version_drops_a_command() {
    for closes in [true, false] {
        let data = Data::new("local", closes).await;
        assert!(data.refusal::<Users<Mail, One>>().await.contains("raise `VERSION`"));
        for _ in 0..2 {
            let node = data.open::<Users<Mail, One, 2>>().await;
            let types = node.types().list().await.unwrap();
            assert_eq!((types[0].is_current, types[0].active_version), (true, Some(2)));
            node.close().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn renamed_field_needs_an_alias() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Aliased {
        #[serde(alias = "mail")]
        email: Option<String>,
    }

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Derived {
        #[serde(skip_deserializing, default = "address")]
        mail: Option<String>,
    }

    fn address() -> Option<String> {
        Mail::default().mail
    }

    let data = Data::new("local", true).await;
    let refusal = data.refusal::<Users<Renamed>>().await;
    assert!(
        refusal.contains("`all.*.mail` of type `users`") && refusal.contains("alias"),
        "{refusal}"
    );
    for innocent in [
        data.builder::<Users>(),
        data.builder::<Users<Derived>>(),
        data.builder::<Users<Aliased>>(),
    ] {
        innocent.open().await.unwrap().close().await.unwrap();
    }
    // A rollback would lose the field under its new name.
    assert!(data.refusal::<Users>().await.contains("`all.*.email`"));
}

#[tokio::test(start_paused = true)]
async fn new_version_drops_only_the_fields_that_it_declares_and_makes_no_copy() {
    for (driver, closes) in DRIVERS.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let data = Data::new(driver, closes).await;
        let refusal = data.refusal::<Users<Renamed, Both, 2>>().await;
        let lines =
            r#"const VERSION: u32 = 2; const REMOVED: &[(u32, &str)] = &[(2, "all.*.mail")];"#;
        assert!(refusal.contains(lines), "{refusal}");
        data.open::<Users<Renamed, Both, 3>>().await.close().await.unwrap();
        assert_eq!(named(&data.0.node.data_dir, "kept-").len(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn override_drops_a_field_once_after_a_copy() {
    for closes in [true, false] {
        let mut data = Data::new("local", closes).await;
        let (refusal, directory) = (data.refusal::<Users<Renamed>>().await, &data.0.node.data_dir);
        std::fs::write(directory.join("CONSENT"), refusal.split('"').nth(1).unwrap()).unwrap();
        let node = data.open::<Users<Renamed>>().await;
        node.state::<Users<Renamed>>(&shard()).propose(Both::Add).await.unwrap();
        node.backend().close().await.unwrap();
        for _ in 0..2 {
            data.open::<Users<Renamed>>().await.close().await.unwrap();
        }
        assert_eq!(named(directory, "CONSENT").len(), 0);
        [data.0.node.data_dir] = named(directory, "kept-log-").try_into().unwrap();
        assert_eq!(addresses::<0>(&data.open::<Users>().await).await, 3);
    }
}

/// A rule that changes only the value: new users have no address.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct NoMail {
    pub(super) mail: Option<String>,
}

/// Counts its deadlines and migrations.
#[derive(Default, Serialize, Deserialize)]
struct Timer<const VERSION: u32, const STEP: u32 = 1>(Option<LogTime>, u32);

impl<const V: u32, const STEP: u32> Replicated for Timer<V, STEP> {
    const NAME: &str = "timer";
    const VERSION: u32 = V;
    const MIGRATIONS: &[Migration<Self>] = if V > 1 { &[(2, Self::on_deadline)] } else { &[] };
    type Command = bool;
    type Reply = ();

    fn apply(&mut self, is_set: bool, context: &Context) {
        self.0 = is_set.then(|| context.log_time() + MINUTE / 6);
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.0
    }

    fn on_deadline(&mut self, _: &Context) {
        *self = Self(None, self.1 + STEP);
    }
}

#[tokio::test(start_paused = true)]
async fn deadline_or_migration_of_another_build_keeps_its_result() {
    for (has_deadline, migrates) in [(true, false), (false, true), (false, false)] {
        let data = Data::empty("local");
        let node = data.open::<Timer<1>>().await;
        node.state::<Timer<1>>(&shard()).propose(has_deadline).await.unwrap();
        node.close().await.unwrap();
        let node =
            if migrates { data.open::<Timer<2>>().await } else { data.open::<Timer<1>>().await };
        tokio::time::sleep(MINUTE / 3).await;
        node.kv().put(&shard(), b"key", b"", PutOptions::default()).await.unwrap();
        node.backend().close().await.unwrap();
        let node = data.open::<Timer<2, 10>>().await;
        let count = node.state::<Timer<2, 10>>(&shard()).read(|it| it.1).await.unwrap();
        // Unless the earlier program has migrated the value, this one does.
        assert_eq!(count, if migrates { 1 } else { u32::from(has_deadline) + 10 });
    }
}

#[tokio::test(start_paused = true)]
async fn type_can_go_once_it_has_no_values() {
    for closes in [true, false] {
        let data = Data::empty("raft");
        let node = data.builder::<Users>().register::<Timer<1>>().open().await.unwrap();
        add_users(&node, 3).await;
        if closes { node.close().await } else { node.backend().close().await }.unwrap();
        let refusal = data.refusal::<Timer<1>>().await;
        assert!(refusal.contains("no type `users`"), "{refusal}");

        let node = data.open::<Users>().await;
        assert_eq!(addresses::<0>(&node).await, 3);
        node.state::<Users>(&shard()).remove().await.unwrap();
        node.close().await.unwrap();
        let without_types = NodeBuilder::new(data.0.clone()).clock(Arc::new(TokioClock::new()));
        without_types.open().await.unwrap().close().await.unwrap();
        add_users(&data.open::<Users>().await, 1).await;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Slot<F> {
    #[serde(default)]
    number: F,
}

impl<F: super::Part> Replicated for Slot<F> {
    const NAME: &str = "slot";
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): (), _: &Context) {
        self.number = serde_json::from_str("0").unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn rollback_drops_a_zero_only_if_that_is_the_default() {
    #[derive(Default, Serialize, Deserialize)]
    struct Earlier {}

    impl Replicated for Earlier {
        const NAME: &str = "slot";
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): (), _: &Context) {}
    }

    async fn starts<F: super::Part>(closes: bool) -> bool {
        let data = Data::empty("local");
        let node = data.open::<Slot<F>>().await;
        node.state::<Slot<F>>(&shard()).propose(()).await.unwrap();
        if closes { node.close().await } else { node.backend().close().await }.unwrap();
        data.builder::<Earlier>().open().await.is_ok()
    }
    for closes in [true, false] {
        assert!(starts::<u64>(closes).await && !starts::<Option<u64>>(closes).await);
    }
}

#[tokio::test(start_paused = true)]
async fn first_command_meets_an_edited_default() {
    let data = Data::new("raft", true).await;
    let node = data.open::<Users<Mail, Both, 1, 0, NoMail>>().await;
    let users =
        node.state::<Users<Mail, Both, 1, 0, NoMail>>(&ShardKey::new("acme", "new").unwrap());
    users.propose(Both::Add).await.unwrap();
    assert_eq!(users.read(|it| it.owner.mail.clone()).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn open_waits_for_the_node_that_was_dropped() {
    for driver in DRIVERS {
        let data = Data::empty(driver);
        for users in 1..=3 {
            let node = data.open::<Users>().await;
            add_users(&node, 1).await;
            assert_eq!(addresses::<0>(&node).await, users);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn close_reports_a_checkpoint_that_has_failed() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Unstorable {
        #[serde(rename(serialize = "other"))]
        mail: String,
    }

    let data = Data::empty("local");
    let node = data.open::<Users<Unstorable>>().await;
    node.state::<Users<Unstorable>>(&shard()).propose(Both::Add).await.unwrap();
    let error = node.close().await.unwrap_err();
    assert!(matches!(error, CloseError::NoCheckpoint { .. }), "{error}");
    node.close().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn switch_and_recovery_lose_a_field_only_with_an_override() {
    for recovers in [false, true] {
        let (mut data, mut options) = (Data::new("raft", true).await, SwitchOptions::default());
        (options.from_this_replica, options.allow_same_driver) = (recovers, true);
        let switch = |data: &Data| {
            builtin::drivers().switch(&data.0, "raft", &options, Some(&machine::<Users<Renamed>>))
        };
        let refusal = switch(&data).unwrap_err().to_string();
        assert!(refusal.contains("`all.*.mail`"), "{refusal}");
        data.0.node.consent = refusal.split('"').nth(1).unwrap().into();
        switch(&data).unwrap();
        data.0.node.consent.clear();
        assert!(data.refusal::<Users>().await.contains("without the field `all.*.mail`"));
        data.open::<Users<Renamed>>().await.close().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn new_version_drops_a_field_of_a_command_only_if_it_declares_that() {
    for (closes, has_checkpoint) in [(true, true), (false, true), (false, false)] {
        let data = Data::empty("local");
        let node = data.open::<Users<Mail, Mail>>().await;
        if has_checkpoint {
            node.checkpoint(MINUTE).await.unwrap();
        }
        node.state::<Users<Mail, Mail>>(&shard()).propose(Mail::default()).await.unwrap();
        if closes { node.close().await } else { node.backend().close().await }.unwrap();
        let refusal = data.refusal::<Users<Mail, Renamed, 2>>().await;
        assert!(refusal.contains(r#"&[(2, "mail")]"#), "{refusal}");
        data.open::<Users<Mail, Renamed, 3>>().await.close().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_without_an_override_refuses_other_outcomes() {
    let (data, mut options) = (Data::new("raft", false).await, SwitchOptions::default());
    (options.from_this_replica, options.allow_same_driver) = (true, true);
    let refusal = builtin::drivers()
        .switch(&data.0, "raft", &options, Some(&machine::<Edited<1>>))
        .unwrap_err();
    assert!(refusal.to_string().contains("--accept-other-outcomes g0/"), "{refusal}");
    assert_eq!(data.open::<Users>().await.status().groups[0].timeline, Timeline::FIRST);
}
