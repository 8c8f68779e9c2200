//! Archivers against an in-memory node.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use quorate_replicator::ShardKey;
use quorate_services::events::{
    Append, Archive, ArchiveError, ArchivedStream, Archiver, Removed, StorageError,
};

use crate::events::client::{LONG, done, open, reads};

#[derive(Default)]
struct InMemory {
    streams: Mutex<Vec<Vec<u8>>>,
    fails_once: AtomicBool,
}

#[async_trait]
impl Archive for InMemory {
    async fn store(&self, stream: &ArchivedStream) -> Result<(), StorageError> {
        if self.fails_once.swap(false, Relaxed) {
            return Err("disk full".into());
        }
        self.streams.lock().unwrap().push(stream.encode());
        Ok(())
    }

    async fn load(&self, _: &ShardKey, name: &str) -> Result<Vec<ArchivedStream>, StorageError> {
        let streams = self.streams.lock().unwrap();
        let streams = streams.iter().map(|bytes| ArchivedStream::decode(bytes).unwrap());
        Ok(streams.filter(|stream| stream.name == name).collect())
    }
}

#[tokio::test]
async fn stream_is_deleted_only_after_the_archive_has_stored_it() {
    let (store, shard) = open().await;
    let archive = Arc::new(InMemory { fails_once: true.into(), ..InMemory::default() });
    let archiver =
        Archiver::new(store.clone(), shard.clone(), Arc::clone(&archive) as _).lease(LONG);
    // The stream has more than one page.
    let append = (0..600).fold(Append::default(), |append, _| append.typed_event("paid", "5"));
    for _ in 0..2 {
        done(store.append(&shard, "a", None, &append.clone().status("done")).await);
    }
    assert!(archiver.next().await.unwrap().is_none());
    assert_eq!(store.archive(&shard, "a", None).await.unwrap(), Removed::Done { last: 1200 });
    let before = store.load(&shard, "a", reads()).await.unwrap();

    assert!(matches!(archiver.next().await, Err(ArchiveError::Storage { .. })));
    assert_eq!(store.load(&shard, "a", reads()).await.unwrap().events, before.events);
    let archived = archiver.next().await.unwrap().unwrap();
    assert_eq!((&archived.head, &archived.events), (&before.head, &before.events));
    assert_eq!(archive.load(&shard, "a").await.unwrap(), [archived]);
    assert_eq!(store.load(&shard, "a", reads()).await.unwrap().head.last, 0);
    assert!(archiver.next().await.unwrap().is_none());
}

/// Archives outlive the program that wrote them.
#[test]
fn first_archive_format_stays_readable() {
    let bytes = b"quorate stream 1\n\x96\xabacme/orders\xa1a\x02\x94\x01\x93\xa4done\x05\x11\x80\
        \x92\x00\x02\xc0\x91\x95\x01\x01\xc4\x015\x11\xa4paid";
    let stream = ArchivedStream::decode(bytes).unwrap();
    assert_eq!((stream.head.closed_revision(), stream.events[0].time_ms), (Some(2), Some(17)));
    assert_eq!(stream.encode(), bytes);
}
