//! An edited program restores the backup of an older one.

use std::sync::Arc;

use quorate::state::{Context, Replicated};
use quorate::{Config, NodeBuilder, ShardKey, builtin};
use quorate_backup::{BackupOptions, Repository, RestoreOptions};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::common::TestDir;
use crate::common::wait::PATIENCE;

#[derive(Default, Serialize, Deserialize)]
struct Billing {
    credit: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Moved {
    #[serde(default)]
    billing: Billing,
}

#[derive(Default, Serialize, Deserialize)]
struct Account<T>(T);

impl<T: Default + Serialize + DeserializeOwned + Send + Sync + 'static> Replicated for Account<T> {
    const NAME: &str = "account";
    type Command = String;
    type Reply = ();

    fn apply(&mut self, json: String, _: &Context) {
        self.0 = serde_json::from_str(&json).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_loses_a_moved_field_only_with_a_consent() {
    let (place, shard) = (TestDir::new(), ShardKey::new("acme", "ada").unwrap());
    let repository = Repository::open(place.path("store").to_str().unwrap()).unwrap();
    let builder = NodeBuilder::new(Config::in_dir(place.data())).register::<Account<Billing>>();
    let (node, mut options) = (builder.open().await.unwrap(), BackupOptions::default());
    let account = node.state::<Account<Billing>>(&shard).within(PATIENCE);
    account.propose(r#"{"credit":500}"#.into()).await.unwrap();
    node.checkpoint(PATIENCE).await.unwrap();
    options.within = PATIENCE;
    repository.backup(node.replicator().as_ref(), &options).await.unwrap();
    node.close().await.unwrap();

    let (config, mut options) = (Config::in_dir(place.path("restored")), RestoreOptions::default());
    options.machine =
        Some(Arc::new(|_| Box::new(builtin::shards().register::<Account<Moved>>().build().0)));
    let refusal = repository.restore(&config, &options).await.unwrap_err().to_string();
    assert!(refusal.contains("`credit` of type `account`"), "{refusal}");
    let consent = config.node.data_dir.join("CONSENT");
    std::fs::write(&consent, refusal.split('"').nth(1).unwrap()).unwrap();
    repository.restore(&config, &options).await.unwrap();

    let node = NodeBuilder::new(config).register::<Account<Moved>>().open().await.unwrap();
    assert!(node.status().problems.is_empty() && !consent.exists());
    node.close().await.unwrap();
}
