//! Locks and the event store, which every node offers in the same namespaces and under the same
//! driver as the KV.
//!
//! ```sh
//! cargo run --example services
//! ```

use std::time::Duration;

use quorate::events::{Append, Appended, HistoryItem, Place};
use quorate::kv::ReadOptions;
use quorate::lock::LockOptions;
use quorate::{Config, Node, ShardKey};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::open(Config::in_memory()).await?;
    let bank = ShardKey::new("acme", "bank")?;

    // A lock has one holder at a time across the cluster. Its fencing token increases with each
    // holder, so pass the token along with writes to other systems.
    let options = LockOptions::default().ttl(Duration::from_secs(5));
    let guard = node.locks().acquire(&bank, "interest", options.clone()).await?;
    println!("interest is paid under token {}", guard.token());
    let refused = node.locks().try_acquire(&bank, "interest", options).await.unwrap_err();
    println!("meanwhile: {refused}");

    // Events are the source of truth, and the balance is derived from them. If two writers update
    // the same balance concurrently, one of them retries.
    let store = node.event_store();
    let account = Append::default().event("100").status("open").label("owner", "ann");
    match store.append(&bank, "account-17", Some(0), &account).await? {
        Appended::Done { last, .. } => println!("account-17 is open, with event {last}"),
        Appended::Conflict { .. } => println!("account-17 was open before"),
    }
    let number = |bytes: &[u8]| str::from_utf8(bytes).unwrap().parse::<i64>().unwrap();
    let balance = |balance: &mut i64, past: HistoryItem<'_>| match past {
        HistoryItem::Snapshot(snapshot) => *balance = number(&snapshot.data),
        HistoryItem::Event(event) => *balance += number(&event.data),
    };
    let interest = |balance: &i64| Append::default().event((balance / 50).to_string());
    let updated = store.update(&bank, "account-17", balance, interest).await?;
    println!("account-17 has {}", updated.state);
    guard.release().await?;

    // A feed reader persists `feed.next` and resumes from there after a crash.
    let feed = store.feed(&bank, Place::default(), 100, ReadOptions::default()).await?;
    println!("{} events, the next from {:?}", feed.events.len(), feed.next);
    node.close().await?;
    Ok(())
}
