//! An event store in quorate's namespaces: event streams with optimistic concurrency control, and
//! indexes that are always consistent with them.
//!
//! ```text
//!   append, save, trim                                 load, events, streams, label_values, feed
//!          |                                                            |
//!          v                                                            v
//!    one revision:  stream 1 2 3 ... + status + labels + indexes + feed, all in one namespace
//! ```
//!
//! A *stream* has events numbered from 1, an optional status, and labels with one value each. A
//! writer passes the number of the last event that it knows. If the stream has later events, the
//! append changes nothing and returns the missed events.
//!
//! [`EventStore`] has the basic operations. An [`Executor`] runs typed commands against cached
//! states. A [`Subscription`] or a [`Consumer`] gets events as they are committed. An [`Archiver`]
//! moves finished streams out of the cluster.
//!
//! # Guarantees
//!
//! 1. **Appends are atomic.** Events, status, labels, indexes and feed change together or not at
//!    all. Of several appends that carry events and expect the same last event, only one succeeds.
//! 2. **Reads have no gaps.** A read starts at the requested event or with a snapshot, and includes
//!    every later event.
//! 3. **The feed has each event once**, in commit order. Trimming, archiving and deleting remove
//!    events from the feed, and a reader that missed some is notified.
//! 4. **A stream never reuses an event number.** A fully trimmed stream keeps its name and last
//!    number. An archived or deleted stream is gone, and its name can begin a new one.
//!
//! # Example
//!
//! ```
//! use quorate::events::{Append, Appended, HistoryItem, Place, Streams};
//! use quorate::kv::ReadOptions;
//! use quorate::{Config, Node, ShardKey};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::open(Config::in_memory()).await?;
//! let store = node.event_store();
//!
//! // Withdraw only if the balance suffices, even with concurrent writers.
//! let bank = ShardKey::new("acme", "bank")?;
//! let number = |bytes: &[u8]| str::from_utf8(bytes).unwrap().parse::<i64>().unwrap();
//! let fold = |balance: &mut i64, past: HistoryItem<'_>| match past {
//!     HistoryItem::Snapshot(snapshot) => *balance = number(&snapshot.data),
//!     HistoryItem::Event(event) => *balance += number(&event.data),
//! };
//! let open = Append::default().event("100").status("open").label("owner", "ann");
//! let opened = store.append(&bank, "account-17", Some(0), &open).await?;
//! assert!(matches!(opened, Appended::Done { last: 1, .. }));
//! let take = |balance: &i64| match balance {
//!     80.. => Append::default().event("-80"),
//!     _ => Append::default(),
//! };
//! assert_eq!(store.update(&bank, "account-17", fold, take).await?.state, 20);
//! assert_eq!(store.update(&bank, "account-17", fold, take).await?.state, 20);
//!
//! let options = ReadOptions::default();
//! let open = store.streams(&bank, Streams::Status("open"), None, 100, options).await?;
//! assert_eq!(open.items[0].name, "account-17");
//! let feed = store.feed(&bank, Place::default(), 100, options).await?;
//! assert_eq!(feed.events.len(), 2);
//! # Ok(())
//! # }
//! ```

pub mod limits;
pub mod protocol;

// The state machine.
mod append;
mod archive_queue;
mod delete;
mod extension;
mod feed;
mod groups;
mod heads;
mod keys;
mod legacy;
mod queries;
mod removals;
mod snapshots;

// Types that both sides use.
mod answers;
mod bounded;
mod filter;

// The client.
mod aggregate;
mod archive;
mod archiver;
mod backoff;
mod cache;
mod client;
mod codec;
mod consumer;
mod executor;
mod progress;
mod reader;
mod subscription;
mod update;

pub use aggregate::{Aggregate, Changes};
pub use answers::{
    Appended, ArchiveJob, ArchiveQueue, Event, Feed, Head, History, LabelValue, Page, PageToken,
    Place, Removed, Saved, Snapshot, Status, Stream,
};
pub use append::Append;
pub use archive::{Archive, ArchivedStream, StorageError};
pub use archiver::{ArchiveError, Archiver};
pub use client::{EventStore, Streams};
#[cfg(feature = "json")]
pub use codec::Json;
pub use codec::{Codec, CodecError, MessagePack};
pub use consumer::{Consumer, GroupOptions};
pub use executor::{ExecuteError, Executed, Executor, ExecutorOptions};
pub use extension::Events;
pub use filter::Filter;
pub use groups::Group;
pub use reader::{Batch, Start, SubscriptionError};
pub use subscription::Subscription;
pub use update::{HistoryItem, UpdateError, Updated};
