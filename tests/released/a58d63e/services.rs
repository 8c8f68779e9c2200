//! What every node has beside keys and values: locks and an event store, in the same namespaces and under the same driver.
//!
//! ```sh
//! cargo run --example services
//! ```

use std::time::Duration;

use quorate::events::{Append, Appended, Past, Place};
use quorate::kv::ReadOptions;
use quorate::lock::LockOptions;
use quorate::{Config, Node, ShardKey};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::open(Config::in_memory()).await?;
    let bank = ShardKey::new("acme", "bank")?;

    // One at a time, wherever in the cluster. Whoever writes elsewhere passes the token on, which grows from holder to holder.
    let options = LockOptions::default().ttl(Duration::from_secs(5));
    let guard = node.locks().acquire(&bank, "interest", options.clone()).await?;
    println!("interest is paid under token {}", guard.token());
    let refused = node.locks().try_acquire(&bank, "interest", options).await.unwrap_err();
    println!("meanwhile: {refused}");

    // Events are the truth, the balance follows from them. Of two who decide on the same balance, one decides again.
    let store = node.event_store();
    let account = Append::default().event("100").status("open").label("owner", "ann");
    match store.append(&bank, "account-17", Some(0), &account).await? {
        Appended::Done { last, .. } => println!("account-17 is open, with event {last}"),
        Appended::Conflict { .. } => println!("account-17 was open before"),
    }
    let number = |bytes: &[u8]| str::from_utf8(bytes).unwrap().parse::<i64>().unwrap();
    let balance = |balance: &mut i64, past: Past<'_>| match past {
        Past::Snapshot(snapshot) => *balance = number(&snapshot.data),
        Past::Event(event) => *balance += number(&event.data),
    };
    let interest = |balance: &i64| Append::default().event((balance / 50).to_string());
    let updated = store.update(&bank, "account-17", balance, interest).await?;
    println!("account-17 has {}", updated.state);
    guard.release().await?;

    // Whoever follows keeps the place, and goes on from there after a crash.
    let feed = store.feed(&bank, Place::default(), 100, ReadOptions::default()).await?;
    println!("{} events, the next from {:?}", feed.events.len(), feed.next);
    node.close().await?;
    Ok(())
}
