//! Edits on one node with a directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate::builtin::{self, SwitchOptions};
use quorate::kv::PutOptions;
use quorate::state::{Context, Migration, Replicated};
use quorate::testing::TokioClock;
use quorate::{CloseError, Config, LogTime, Node, NodeBuilder, ShardKey, StateMachine, Timeline};
use serde::{Deserialize, Serialize};

use super::{
    Both, Edited, Mail, One, Renamed, Users, add_users, addresses, drops_fields, problem, shard,
};
use crate::cluster::MINUTE;

const DRIVERS: [&str; 3] = ["local", "raft", "quorum"];

struct Data(Config, tempfile::TempDir);

impl Data {
    /// Returns the data of three commands. Only a node that `closes` makes a checkpoint.
    async fn new(driver: &str, closes: bool) -> Self {
        let data = Self::empty(driver);
        let node = data.open::<Users>().await;
        add_users(&node, 3).await;
        if closes { node.close().await } else { node.backend().close().await }.unwrap();
        data
    }

    fn empty(driver: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config::in_dir(folder.path().join("data"));
        (config.driver.kind, config.log.segment_bytes) = (driver.into(), 8 << 20);
        // With this interval, only `Node::close` makes a last checkpoint.
        config.checkpoint.interval = 60 * MINUTE;
        Self(config, folder)
    }

    /// Lets the next start take this executable for a new build.
    fn rebuild(&self) {
        std::fs::write(self.0.node.data_dir.join("BUILD"), "1 0").unwrap();
    }

    /// Opens and closes the node. Returns whether it has replayed commands of another build.
    async fn reapplies<T: Replicated>(&self) -> bool {
        let node = self.open::<T>().await;
        let is_reported = problem(&node, "commands_reapplied").is_some();
        node.close().await.map(|()| is_reported).unwrap()
    }

    fn builder<T: Replicated>(&self) -> NodeBuilder {
        NodeBuilder::new(self.0.clone()).clock(Arc::new(TokioClock::new())).register::<T>()
    }

    async fn open<T: Replicated>(&self) -> Node {
        self.builder::<T>().open().await.unwrap()
    }

    async fn refusal<T: Replicated>(&self) -> String {
        self.builder::<T>().open().await.unwrap_err().to_string()
    }
}

fn machine<T: Replicated>(_: quorate::GroupId) -> Box<dyn StateMachine> {
    Box::new(builtin::shards().register::<T>().build().0)
}

fn named(folder: &Path, prefix: &str) -> Vec<PathBuf> {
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
async fn consent_accepts_the_reported_difference_once_and_no_other() {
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
            assert!(copy.join("FIELDS_CHECKED").exists(), "{driver}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn consent_in_a_file_works_once_and_uses_the_copy_of_the_deployment() {
    let data = Data::new("raft", false).await;
    data.rebuild();
    let (refusal, directory) = (data.refusal::<Edited<1>>().await, &data.0.node.data_dir);
    // PowerShell writes this.
    let text = format!("\u{feff}\"{}\"\r\n", refusal.split('"').nth(1).unwrap());
    let bytes = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    std::fs::write(directory.join("CONSENT"), bytes).unwrap();
    assert_eq!(addresses::<1>(&data.open::<Edited<1>>().await).await, 3);
    let counts = ["kept-", "data.before", "CONSENT"].map(|it| named(directory, it).len());
    assert_eq!(counts, [1, 0, 0]);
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
        let node = innocent.open().await.unwrap();
        assert!(!drops_fields(&node));
        node.close().await.unwrap();
    }
    // A rollback would lose the field under its new name.
    assert!(data.refusal::<Users>().await.contains("`all.*.email`"));
}

#[tokio::test(start_paused = true)]
async fn dropped_field_of_a_new_version_or_of_released_data_stays_in_a_copy() {
    for (driver, is_released) in [("local", false), ("raft", true), ("quorum", false)] {
        let mut data = Data::new(driver, true).await;
        if is_released {
            std::fs::remove_file(data.0.node.data_dir.join("FIELDS_CHECKED")).unwrap();
        }
        for is_first in [true, false] {
            let node = match is_released {
                true => data.open::<Users<Renamed>>().await,
                false => data.open::<Users<Renamed, Both, 2>>().await,
            };
            assert_eq!(drops_fields(&node), is_first);
            node.close().await.unwrap();
        }
        [data.0.node.data_dir] = named(&data.0.node.data_dir, "kept-").try_into().unwrap();
        assert_eq!(addresses::<0>(&data.open::<Users>().await).await, 3);
    }
}

/// A rule that changes only the value: new users have no address.
#[derive(Clone, Default, Serialize, Deserialize)]
struct NoMail {
    mail: Option<String>,
}

#[tokio::test(start_paused = true)]
async fn replay_by_another_build_is_reported_and_leaves_a_copy_with_the_old_results() {
    for driver in DRIVERS {
        assert!(!Data::new(driver, false).await.reapplies::<Users>().await, "the same build");
        let mut data = Data::new(driver, false).await;
        data.rebuild();
        assert!(data.reapplies::<Users<NoMail>>().await, "{driver}");
        assert!(!data.reapplies::<Users<NoMail>>().await, "{driver}");
        [data.0.node.data_dir] = named(&data.0.node.data_dir, "kept-log-").try_into().unwrap();
        // The edited program starts on the copy by mistake.
        assert!(data.reapplies::<Users<NoMail>>().await, "{driver}");
        [data.0.node.data_dir] = named(&data.0.node.data_dir, "kept-log-").try_into().unwrap();
        assert_eq!(addresses::<0>(&data.open::<Users>().await).await, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn rebuild_of_a_checkpoint_from_the_log_of_another_build_leaves_a_copy() {
    let data = Data::new("local", true).await;
    data.rebuild();
    assert!(!data.reapplies::<Users>().await);
    std::fs::write(data.0.node.data_dir.join("checkpoint/g0.redb"), [7; 8192]).unwrap();
    let (node, mut config) = (data.open::<Users>().await, data.0.clone());
    let message = problem(&node, "commands_reapplied").unwrap();
    config.node.data_dir = message.split_once(" is in ").unwrap().1.into();
    let copy = Data(config, tempfile::tempdir().unwrap());
    assert_eq!(addresses::<0>(&copy.open::<Users>().await).await, 3);
}

/// Counts its deadlines and migrations.
#[derive(Default, Serialize, Deserialize)]
struct Timer<const VERSION: u32>(Option<LogTime>, u32);

impl<const V: u32> Replicated for Timer<V> {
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
        *self = Self(None, self.1 + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn deadline_or_migration_of_another_build_is_reported_but_its_other_frames_are_not() {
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
        data.rebuild();
        assert_eq!(data.reapplies::<Timer<2>>().await, has_deadline || migrates);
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

    async fn starts<F: super::Part>() -> bool {
        let data = Data::empty("local");
        let node = data.open::<Slot<F>>().await;
        node.state::<Slot<F>>(&shard()).propose(()).await.unwrap();
        node.close().await.unwrap();
        let Ok(node) = data.builder::<Earlier>().open().await else { return false };
        node.status().problems.is_empty() && named(&data.0.node.data_dir, "kept-").len() == 1
    }
    assert!(starts::<u64>().await && !starts::<Option<u64>>().await);
}

#[tokio::test(start_paused = true)]
async fn deployment_never_takes_the_copy_of_another_for_its_own() {
    // The name of a copy counts the entries, and two nodes do not always write equally many.
    for _ in 0..50 {
        let [data, other] = [Data::new("local", false).await, Data::new("local", false).await];
        other.rebuild();
        assert!(other.reapplies::<Users>().await);
        let [copy] = named(&other.0.node.data_dir, "kept-").try_into().unwrap();
        let (name, data_dir) = (copy.file_name().unwrap(), &data.0.node.data_dir);
        std::fs::rename(&copy, data_dir.join(name)).unwrap();
        data.rebuild();
        assert!(data.reapplies::<Users>().await);
        assert_eq!(named(data_dir, "kept-").len(), 2);
        if named(data_dir, name.to_str().unwrap()).len() == 2 {
            return;
        }
    }
    panic!("the two copies never have the same name");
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
async fn switch_and_recovery_lose_a_field_only_with_a_consent() {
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
async fn new_version_reports_a_field_with_content_that_it_ignores_in_a_command() {
    for mail in [None, Mail::default().mail] {
        let (data, has_content) = (Data::empty("local"), mail.is_some());
        let node = data.open::<Users<Mail, Mail>>().await;
        node.state::<Users<Mail, Mail>>(&shard()).propose(Mail { mail }).await.unwrap();
        node.backend().close().await.unwrap();
        assert_eq!(drops_fields(&data.open::<Users<Mail, Renamed, 2>>().await), has_content);
    }
}

#[tokio::test(start_paused = true)]
async fn renamed_field_of_a_command_is_refused_only_if_an_old_command_is_replayed() {
    for (closes, has_checkpoint) in [(true, true), (false, true), (false, false)] {
        let data = Data::empty("local");
        let node = data.open::<Users<Mail, Mail>>().await;
        if has_checkpoint {
            node.checkpoint(MINUTE).await.unwrap();
        }
        node.state::<Users<Mail, Mail>>(&shard()).propose(Mail::default()).await.unwrap();
        if closes { node.close().await } else { node.backend().close().await }.unwrap();
        data.rebuild();
        let refusal = data.builder::<Users<Mail, Renamed, 2>>().open().await.err();
        let refusal = refusal.map(|it| it.to_string()).filter(|it| it.contains("ignore `mail`"));
        assert_eq!(refusal.is_none(), closes);
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_without_a_consent_refuses_other_outcomes() {
    let (data, mut options) = (Data::new("raft", false).await, SwitchOptions::default());
    (options.from_this_replica, options.allow_same_driver) = (true, true);
    let refusal = builtin::drivers()
        .switch(&data.0, "raft", &options, Some(&machine::<Edited<1>>))
        .unwrap_err();
    assert!(refusal.to_string().contains("--accept-other-outcomes g0/"), "{refusal}");
    assert_eq!(data.open::<Users>().await.status().groups[0].timeline, Timeline::FIRST);
}
