//! Edits on one node with a directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate::builtin::{self, SwitchOptions};
use quorate::state::Replicated;
use quorate::testing::TokioClock;
use quorate::{Config, Node, NodeBuilder, StateMachine, Timeline};
use serde::{Deserialize, Serialize};

use super::{
    Both, Edited, Mail, One, Renamed, Users, add_users, addresses, drops_fields, problem, shard,
};

const DRIVERS: [&str; 3] = ["local", "raft", "quorum"];

struct Data(Config, tempfile::TempDir);

impl Data {
    /// Returns the data of three commands. Only a node that `closes` makes a checkpoint.
    async fn new(driver: &str, closes: bool) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config::in_dir(folder.path().join("data"));
        (config.driver.kind, config.log.segment_bytes) = (driver.into(), 8 << 20);
        let data = Self(config, folder);
        let node = data.open::<Users>().await;
        add_users(&node, 3).await;
        if closes { node.close().await } else { node.replicator().close().await }.unwrap();
        data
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
        let is_outdated = [machine::<Users>, machine::<Edited<1>>]
            .map(|it| builtin::verify_with(&data.0, &it).unwrap()[0].outdated_log.is_some());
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
            assert_eq!(named(data.1.path(), "data.before").len(), 1);
        }
    }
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
    assert!(refusal.contains("`mail` of type `users`") && refusal.contains("alias"), "{refusal}");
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
    assert!(data.refusal::<Users>().await.contains("`email`"));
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
        [data.0.node.data_dir] = named(&data.0.node.data_dir, "kept-g0-").try_into().unwrap();
        assert!(builtin::data_dir_info(&data.0.node.data_dir).unwrap().unwrap().is_damaged);
        let mut options = SwitchOptions::default();
        (options.from_this_replica, options.allow_same_driver) = (true, true);
        builtin::switch_with(&data.0, "local", &options, &machine::<Users>).unwrap();
        data.0.driver.kind = "local".into();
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
async fn each_rebuild_of_a_checkpoint_from_the_log_of_another_build_leaves_a_current_copy() {
    let data = Data::new("local", true).await;
    data.rebuild();
    assert!(!data.reapplies::<Users>().await);
    for users in [3, 4] {
        std::fs::write(data.0.node.data_dir.join("checkpoint/g0.redb"), [7; 8192]).unwrap();
        let (node, mut config) = (data.open::<Users>().await, data.0.clone());
        let message = problem(&node, "commands_reapplied").unwrap();
        config.node.data_dir = message.split_once(" is in ").unwrap().1.into();
        add_users(&node, 1).await;
        node.close().await.unwrap();
        let copy = Data(config, tempfile::tempdir().unwrap()).open::<Users>().await;
        assert_eq!(addresses::<0>(&copy).await, users);
        copy.close().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn new_version_reports_a_field_with_content_that_it_ignores_in_a_command() {
    for mail in [None, Mail::default().mail] {
        let (data, has_content) = (Data::new("local", true).await, mail.is_some());
        std::fs::remove_dir_all(&data.0.node.data_dir).unwrap();
        let node = data.open::<Users<Mail, Mail>>().await;
        node.state::<Users<Mail, Mail>>(&shard()).propose(Mail { mail }).await.unwrap();
        node.replicator().close().await.unwrap();
        assert_eq!(drops_fields(&data.open::<Users<Mail, Renamed, 2>>().await), has_content);
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_without_a_consent_refuses_other_outcomes() {
    let (data, mut options) = (Data::new("raft", false).await, SwitchOptions::default());
    (options.from_this_replica, options.allow_same_driver) = (true, true);
    let refusal =
        builtin::switch_with(&data.0, "raft", &options, &machine::<Edited<1>>).unwrap_err();
    assert!(refusal.to_string().contains("--accept-other-outcomes g0/"), "{refusal}");
    assert_eq!(data.open::<Users>().await.status().groups[0].timeline, Timeline::FIRST);
}
