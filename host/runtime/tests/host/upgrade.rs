//! A program with an additional extension replays the log of its predecessor to the same state.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use quorate_driver_local::Local;
use quorate_host::HostConfig;
use quorate_replicator::{Backend, Health, ProposeError, Session, SessionError, ShardKey};
use quorate_shard::kv::{PutOptions, ReadOptions};
use quorate_shard::{Extension, Kv, Refusal, ShardContext, Shards, ShardsBuilder, Table, envelope};
use quorate_storage::SimDisk;

use crate::single::{Storage, open_single};

/// Longer than any test runs.
const LONG: Duration = Duration::from_secs(600);

const KIND: u16 = 500;
const TABLE: u8 = 50;

/// Stores the body of each operation as a key.
#[derive(Debug)]
struct Notes;

impl Extension for Notes {
    fn name(&self) -> &'static str {
        "notes"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        KIND..=KIND
    }

    fn tables(&self) -> &'static [Table] {
        const { &[Table::new(TABLE)] }
    }

    fn apply(
        &self,
        _: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        _: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        context.put(TABLE, body, None, &[])
    }
}

async fn open(disk: &SimDisk, builder: ShardsBuilder) -> (Arc<dyn Backend>, Kv, Shards) {
    let (machine, shards) = builder.build();
    let node = open_single(Local, Storage::Simulated(disk), HostConfig::default(), machine).await;
    let kv = Kv::new(Arc::new(Session::new(Arc::clone(&node)).unwrap()), &shards);
    (node, kv, shards)
}

#[tokio::test]
async fn unknown_operation_is_not_applied_after_an_upgrade() {
    let disk = SimDisk::new(1);
    let shard = ShardKey::new("acme", "orders").unwrap();
    let note = || envelope::encode_op(KIND, &"a note");
    let put = async |kv: &Kv, key: &[u8]| {
        kv.put(&shard, key, b"", PutOptions::default().within(LONG)).await.unwrap().revision
    };

    let (node, kv, _) = open(&disk, Shards::builder()).await;
    let refused = kv.session().propose(&shard, note(), LONG).await;
    assert_eq!((put(&kv, b"a").await, put(&kv, b"b").await), (1, 2));
    node.close().await.unwrap();

    let (node, kv, shards) = open(&disk, Shards::builder().extension(Notes)).await;
    let read = kv.get(&shard, b"b", ReadOptions::default().within(LONG)).await;
    assert_eq!(read.map(|got| got.revision), Ok(2), "{:?}", node.status().health);
    assert_eq!(node.status().health, Health::Ready);
    assert_eq!(shards.read(&shard, |view| view.len(TABLE)), Ok(Some(0)));
    let invalid = |error: &_| matches!(error, SessionError::Propose(ProposeError::Invalid { .. }));
    assert!(refused.as_ref().is_err_and(invalid), "{refused:?}");
    // The extension works from now on.
    kv.session().propose(&shard, note(), LONG).await.unwrap();
    assert_eq!(put(&kv, b"c").await, 4);
    node.close().await.unwrap();
}
