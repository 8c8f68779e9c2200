//! Ranges of many pages, large values, transactions and leases.

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use quorate::GroupId;
use quorate_etcd_gateway::messages::*;
use tonic::Code;

use crate::harness::*;

/// More keys than one page examines.
const KEYS: usize = 9000;

fn numbers(response: &RangeResponse) -> Vec<usize> {
    response.kvs.iter().map(|kv| str::from_utf8(&kv.key).unwrap().parse().unwrap()).collect()
}

#[tokio::test]
async fn range_counts_filters_and_sorts_across_pages() {
    let (_served, client) = Served::start().await;
    client.fill(KEYS, |number| [&[(number % 4000 == 3999).into()][..], &[0; 200]].concat()).await;
    let read = async |request| {
        let found = client.range(request).await.unwrap();
        assert_eq!(found.count, KEYS as i64);
        (numbers(&found), found.more)
    };
    assert_eq!(read(all()).await, ((0..KEYS).collect(), false));
    assert_eq!(read(RangeRequest { limit: 6000, ..all() }).await, ((0..6000).collect(), true));
    assert_eq!(read(RangeRequest { limit: 1, count_only: true, ..all() }).await, (vec![], false));
    let last = RangeRequest { limit: 2, sort_order: 2, ..all() };
    assert_eq!(read(last.clone()).await, (vec![8999, 8998], true));
    let by_value = RangeRequest { limit: 3, sort_target: 4, keys_only: true, ..last };
    assert!(client.range(by_value.clone()).await.unwrap().kvs.iter().all(|it| it.value.is_empty()));
    assert_eq!(read(by_value).await, (vec![3999, 7999, 0], true));
    let newest = RangeRequest { limit: 125, min_mod_revision: 73, ..all() };
    assert_eq!(read(newest).await, ((8875..KEYS).collect(), false));
}

#[tokio::test]
async fn range_stream_stays_at_its_first_revision() {
    let (served, client) = Served::start().await;
    client.fill(1000, |_| vec![0; 8000]).await;
    let request = RangeRequest { limit: 999, ..all() };
    let mut chunks = client.stream::<RangeStreamResponse>("KV/RangeStream", request).await.unwrap();
    let first = next(&mut chunks).await.unwrap();
    // Flow control holds the later pages back, on a connection of their own.
    served.connect().await.delete_all().await.unwrap();
    let rest: Vec<_> = chunks.try_collect().await.unwrap();
    let mut chunks: Vec<_> =
        [first].into_iter().chain(rest).filter_map(|it| it.range_response).collect();
    assert!(chunks.iter().flat_map(numbers).eq(0..999));
    let last = chunks.pop().unwrap();
    assert_eq!((last.header.unwrap().revision, last.count, last.more), (9, 1000, true));
    assert!(chunks.len() > 3 && chunks.iter().all(|it| it.header.is_none() && it.count == 0));
}

#[tokio::test]
async fn largest_value_survives_a_move_and_a_restart_and_the_watch_goes_on() {
    let (dir, value) = (tempfile::tempdir().unwrap(), Bytes::from(vec![7; (3 << 19) - 100]));
    let configure = |config: &mut quorate::Config| {
        (config.node.durability, config.node.data_dir) =
            (quorate::config::Durability::Disk, dir.path().into());
        config.shard.groups = 2;
    };
    let (served, client) = Served::with(configure).await;
    let mut watch = client.watch(watch_all(0)).await;
    assert_eq!(client.put("large", value.clone()).await.unwrap(), 2);
    let other = GroupId::new(1 - served.node.backend().group(&default_space()).number());
    served.node.moves().move_to(&default_space(), other, PATIENCE).await.unwrap();
    assert_eq!(client.put("large", "small").await.unwrap(), 3);
    assert_eq!(watch.drain().await.0.len(), 2);
    served.node.checkpoint(PATIENCE).await.unwrap();
    served.server.close().await;
    assert_fails(next(&mut watch.responses).await, Code::Unavailable, "server stopped");
    served.node.close().await.unwrap();

    let (_served, client) = Served::with(configure).await;
    assert!(
        client.range(RangeRequest { revision: 2, ..all() }).await.unwrap().kvs[0].value == value
    );
}

#[tokio::test]
async fn nested_transaction_answers_in_the_shape_of_its_request() {
    let (_served, client) = Served::start().await;
    let read = || RequestOp { request_range: Some(all()), ..Default::default() };
    let inner = txn_op(vec![put_op("a", "1"), read()], vec![put_op("a", "2")]);
    let done = client.txn(vec![read(), inner, put_op("b", "")]).await.unwrap();
    let [before, inner, put] = &done.responses[..] else { panic!("{done:?}") };
    assert_eq!(before.response_range.as_ref().unwrap().header.as_ref().unwrap().revision, 1);
    let inner = inner.response_txn.as_ref().unwrap();
    assert_eq!(inner.responses[1].response_range.as_ref().unwrap().kvs[0].value, "1");
    assert!(inner.succeeded && put.response_put.is_some() && done.header.unwrap().revision == 2);
}

#[tokio::test]
async fn lease_is_renewed_described_and_revoked_with_its_keys() {
    let (_served, client) = Served::start().await;
    let id = client.grant(0).await.id;
    client.call::<PutResponse>("KV/Put", PutRequest { lease: id, ..put("a", "") }).await.unwrap();
    let renewals =
        [id, 5].map(|id| framed(&prost::Message::encode_to_vec(&LeaseId { id }))).concat();
    let renewed = client.open::<Lease>("Lease/LeaseKeepAlive", renewals.into()).await.unwrap();
    let renewed: Vec<_> =
        renewed.map_ok(|lease| (lease.id, lease.ttl)).try_collect().await.unwrap();
    assert_eq!(renewed, [(id, 3600), (5, 0)]);
    let describe = async || {
        client.call::<Lease>("Lease/LeaseTimeToLive", LeaseQuery { id, keys: true }).await.unwrap()
    };
    let lease = describe().await;
    assert!((1..=3600).contains(&lease.ttl) && lease.granted_ttl == 3600 && lease.keys == ["a"]);
    client.call::<HeaderOnly>("Lease/LeaseRevoke", LeaseId { id }).await.unwrap();
    assert_eq!((describe().await.ttl, client.range(all()).await.unwrap().count), (-1, 0));
}

#[tokio::test]
async fn reads_store_nothing() {
    let (served, client) = Served::with(|_| {}).await;
    client.watch(watch_all(0)).await;
    assert_eq!(client.range(all()).await.unwrap().header.unwrap().revision, 1);
    assert_eq!(served.node.shards().count(), 0);
}

#[tokio::test]
async fn settings_allow_longer_transactions_and_compact_by_age() {
    let (_served, client) = Served::with(|config| {
        (config.etcd.txn_ops_max, config.etcd.compact_after) =
            (200, std::time::Duration::from_secs(1));
    })
    .await;
    let puts = |count| (0..count).map(|it: u8| put_op(&it.to_string(), "")).collect();
    assert!(client.txn(puts(201)).await.is_err() && client.txn(puts(200)).await.is_ok());
    let is_readable =
        || async { client.range(RangeRequest { revision: 1, ..all() }).await.is_ok() };
    quorate_conformance::until_async("the compaction", PATIENCE, is_readable, |it| !it).await;
    assert_eq!(client.range(RangeRequest { revision: 2, ..all() }).await.unwrap().count, 200);
}

#[tokio::test]
async fn transactions_that_exceed_the_budget_of_one_batch_all_succeed() {
    let (_served, client) = Served::start().await;
    client.fill(1000, |_| vec![0; 7000]).await;
    let read = RequestOp { request_range: Some(all()), ..Default::default() };
    let calls = (0..8).map(|_| client.txn(vec![read.clone(), put_op("a", "")]));
    futures_util::future::try_join_all(calls).await.unwrap();
    assert_eq!(client.range(all()).await.unwrap().kvs[1000].version, 8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn newest_revision_is_listed_whole_although_compactions_overtake_its_pages() {
    let (served, client) = Served::start().await;
    // The writer's gateway has a thread of its own.
    let (_other, writer) = Served::of(std::sync::Arc::clone(&served.node), &open_config()).await;
    let mut lists = 0;
    for key in 10..50 {
        client.put(&key.to_string(), vec![key; 1 << 20]).await.unwrap();
    }
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let write = async {
        for turn in (0_u32..).take_while(|_| !*stopped.borrow()) {
            let both = ["0", "99"].map(|key| put_op(key, turn.to_string()));
            let revision = writer.txn(both.into()).await.unwrap().header.unwrap().revision;
            writer
                .call::<HeaderOnly>("KV/Compact", CompactionRequest { revision, physical: false })
                .await
                .unwrap();
        }
    };
    let read = async {
        while lists < 2 {
            let RangeResponse { kvs, header, .. } = client.range(all()).await.unwrap();
            if let [first, large @ .., last] = &kvs[..]
                && first.key == "0"
            {
                assert_eq!(
                    (&first.value, first.mod_revision),
                    (&last.value, header.unwrap().revision)
                );
                assert!(large.iter().map(|it| it.value[0]).eq(10..50));
                lists += 1;
            }
        }
        stop.send_replace(true);
    };
    tokio::join!(write, read);
}

#[tokio::test]
async fn hash_covers_all_pages_at_its_revision() {
    let (_served, client) = Served::start().await;
    client.fill(10_000, |number| vec![7; number % 300]).await;
    let before = client.range(all()).await.unwrap();
    let mut expected = crc32fast::Hasher::new();
    for it in &before.kvs {
        let numbers =
            [it.key.len() as i64, it.create_revision, it.mod_revision, it.version, it.lease];
        expected.update(numbers.map(i64::to_be_bytes).as_flattened());
        expected.update(&it.key);
        expected.update(&it.value);
    }
    let expected = (expected.finalize(), before.header.unwrap().revision);
    let hash = async |revision| {
        let answer = client.call::<HashResponse>("Maintenance/HashKV", HashRequest { revision });
        answer.await.map(|it| (it.hash, it.hash_revision))
    };
    assert_eq!(hash(0).await.unwrap(), expected);
    let later = client.put("later", "1").await.unwrap();
    assert_eq!(hash(expected.1).await.unwrap(), expected);
    assert_ne!(hash(0).await.unwrap().0, expected.0);
    client.compact(later).await.unwrap();
    assert_fails(hash(expected.1).await, Code::OutOfRange, "has been compacted");
}
