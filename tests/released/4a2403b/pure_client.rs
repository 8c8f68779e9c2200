//! A client without any driver: `quorate = { default-features = false, features = ["quic"] }`.
//!
//! ```sh
//! pure_client CLIENT_TOML
//! ```

use std::path::PathBuf;
use std::time::Duration;

use quorate::events::{Append, Appended, EventStore};
use quorate::kv::{PutOptions, ReadOptions};
use quorate::lock::{LockOptions, Locks};
use quorate::watch::{Watch, WatchEvent, WatchOptions};
use quorate::{Client, ClientConfig, ShardKey};

const WITHIN: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = PathBuf::from(std::env::args().nth(1).ok_or("expected CLIENT_TOML")?);
    let mut config = ClientConfig::from_file(&path)?;
    config.connect_within = WITHIN;
    let client = Client::connect(config).await?;
    let (kv, shard) = (client.kv(), ShardKey::new("acme", "client")?);

    let put = kv.put(&shard, b"sky", b"blue", PutOptions::default().within(WITHIN)).await?;
    let got = kv.get(&shard, b"sky", ReadOptions::default().within(WITHIN)).await?;
    assert_eq!(got.entry.ok_or("the key is missing")?.value, "blue");

    let options = WatchOptions::default().from_revision(put.revision).within(WITHIN);
    let event = Watch::start(kv, &shard, options).await?.next().await?;
    assert!(matches!(event, WatchEvent::Change { change, .. } if change.key == "sky"));

    let locks = Locks::new(kv.clone())?.within(WITHIN);
    let guard = locks.acquire(&shard, "job", LockOptions::default().ttl(WITHIN)).await?;
    assert!(guard.release().await?);

    let (store, paid) =
        (EventStore::new(kv.clone()).within(WITHIN), Append::default().event("paid"));
    let appended = store.append(&shard, "order", Some(0), &paid).await?;
    assert!(matches!(appended, Appended::Done { last: 1, .. }));

    client.close().await;
    Ok(())
}
