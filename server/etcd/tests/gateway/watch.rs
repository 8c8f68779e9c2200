//! Watches: order, progress, fragments, compaction, and their cost.

use std::time::Duration;

use bytes::Bytes;
use quorate_etcd_gateway::messages::*;
use quorate_services::etcd::protocol::KeyRange;

use crate::harness::*;

fn revisions(events: &[(i64, Event)]) -> Vec<i64> {
    events.iter().map(|(_, event)| event.kv.as_ref().unwrap().mod_revision).collect()
}

#[tokio::test]
async fn every_range_gets_exactly_its_events_whether_live_or_from_the_past() {
    const KEYS: [&[u8]; 9] = [b"\0", b"a", b"a\0", b"aa", b"ab", b"a\xff", b"b", b"b\0", b"c"];
    let (_served, client) = Served::start().await;
    let ends = || KEYS.into_iter().chain([&b""[..]]);
    let ranges = KEYS.into_iter().flat_map(|key| ends().map(move |end| KeyRange { key, end }));
    let ranges: Vec<_> = ranges.filter(|it| it.contains(it.key)).collect();
    let create = async |start_revision| {
        let mut watches = client.watches().await;
        for KeyRange { key, end } in &ranges {
            let (key, range_end) = (Bytes::from_static(key), Bytes::from_static(end));
            watches.create(WatchCreate { key, range_end, start_revision, ..Default::default() });
        }
        let (events, _) = watches.drain().await;
        (watches, events)
    };
    let (mut live, _) = create(0).await;
    for key in KEYS {
        let put = PutRequest { key: key.into(), ..Default::default() };
        client.call::<PutResponse>("KV/Put", put).await.unwrap();
    }
    for events in [live.drain().await.0, create(2).await.1] {
        for (id, range) in (0..).zip(&ranges) {
            let found =
                events.iter().filter(|it| it.0 == id).map(|it| &it.1.kv.as_ref().unwrap().key);
            assert!(found.eq(KEYS.iter().filter(|key| range.contains(key))), "{range:?}");
        }
    }
}

#[tokio::test]
async fn filters_previous_values_and_cancellation_apply_to_their_own_watch() {
    let (served, client) = Served::start().await;
    let mut watches =
        client.watch(WatchCreate { filters: vec![0], prev_kv: true, ..watch_all(0) }).await;
    watches.create(WatchCreate { filters: vec![1], ..watch_all(0) });
    watches.create(watch_all(0));
    watches.send(WatchRequest {
        cancel_request: Some(WatchCancel { watch_id: 2 }),
        ..Default::default()
    });
    let answers = [watches.next().await, watches.next().await, watches.next().await];
    assert_eq!(answers.map(|it| (it.watch_id, it.canceled)), [(1, false), (2, false), (2, true)]);
    for value in ["1", "2"] {
        client.put("a", value).await.unwrap();
    }
    client.delete_all().await.unwrap();
    let (mut events, progress) = watches.drain().await;
    events.sort_by_key(|(id, _)| *id);
    let seen = events.into_iter().map(|(id, it)| (id, it.kind, it.prev_kv.map(|kv| kv.value)));
    assert_eq!(Vec::from_iter(seen), [(0, 1, Some("2".into())), (1, 0, None), (1, 0, None)]);
    assert_eq!(progress, 4);
    drop(watches);
    served.until_metric("watches", 0).await;
}

#[tokio::test]
async fn slow_watcher_falls_behind_and_still_gets_every_event_before_its_progress() {
    let (served, client) = Served::start().await;
    let (mut slow, mut fast) =
        (served.connect().await.watch(watch_all(0)).await, client.watch(watch_all(0)).await);
    let mut newest = 1;
    while served.metric("watch_overflows") == 0 {
        newest = client.put("a", vec![0; 200_000]).await.unwrap();
        assert_eq!(fast.next().await.events.len(), 1);
        assert!(newest < 200, "the queue of the slow watcher has no bound");
    }
    for _ in 0..20 {
        newest = client.put("a", vec![0; 200_000]).await.unwrap();
        fast.next().await;
    }
    let (events, progress) = slow.drain().await;
    assert_eq!((revisions(&events), progress), ((2..=newest).collect(), newest));
}

#[tokio::test]
async fn progress_follows_writes_to_other_keys_and_waits_for_a_watch_from_the_past() {
    let (_served, client) = Served::start().await;
    client.fill(1000, |_| vec![0; 2000]).await;
    let mut watches = client.watches().await;
    watches.create(WatchCreate { range_end: "1".into(), ..watch_all(2) });
    let (events, progress) = watches.drain().await;
    assert_eq!((events.len(), progress), (1000, 9));
    for _ in 0..100 {
        let revision = client.put("other", "").await.unwrap();
        assert_eq!(watches.drain().await, (Vec::new(), revision));
    }
}

#[tokio::test]
async fn quiet_watch_is_notified_of_progress_if_it_asks() {
    let interval = Duration::from_millis(100);
    let (_served, client) = Served::with(|config| config.etcd.progress_interval = interval).await;
    let quiet = WatchCreate { key: "quiet".into(), ..Default::default() };
    let mut watches = client.watch(quiet.clone()).await;
    watches.create(WatchCreate { progress_notify: true, ..quiet });
    let revision = client.put("other", "").await.unwrap();
    loop {
        let response = watches.next().await;
        assert_eq!((response.watch_id, response.events.len()), (1, 0));
        if !response.created && response.header.unwrap().revision == revision {
            break;
        }
    }
}

#[tokio::test]
async fn large_revision_arrives_whole_or_in_flagged_fragments() {
    let (served, client) = Served::start().await;
    client.fill(1000, |_| vec![0; 4000]).await;
    // Each has its own connection, whose window its unread events fill.
    let watch = async |fragment, from| {
        served
            .connect()
            .await
            .watch(WatchCreate { prev_kv: true, fragment, ..watch_all(from) })
            .await
    };
    let live = [watch(false, 0).await, watch(true, 0).await];
    let revision = client.delete_all().await.unwrap().header.unwrap().revision;
    for [mut whole, mut split] in
        [live, [watch(false, revision).await, watch(true, revision).await]]
    {
        assert_eq!(whole.next().await.events.len(), 1000);
        let parts = [split.next().await, split.next().await, split.next().await];
        assert_eq!(parts.iter().map(|part| part.events.len()).sum::<usize>(), 1000);
        assert_eq!(parts.map(|part| part.fragment), [true, true, false]);
    }
}

#[tokio::test]
async fn watch_gets_the_deletes_of_the_compacted_revision_and_ends_before_it() {
    let (served, client) = Served::start().await;
    client.put("a", "1").await.unwrap();
    client.delete_all().await.unwrap();
    client.compact(3).await.unwrap();
    assert_eq!(revisions(&client.watch(watch_all(3)).await.drain().await.0), [3]);
    let end = client.watch(watch_all(2)).await.next().await;
    assert_eq!(
        (end.canceled, end.compact_revision, served.metric("watches_compacted")),
        (true, 3, 1)
    );
}

#[tokio::test]
async fn ten_thousand_watches_share_one_read_for_each_write() {
    let (served, client) = Served::start().await;
    let mut watches = client.watches().await;
    for number in 0..10_000 {
        watches.create(WatchCreate { key: format!("{number}").into(), ..Default::default() });
    }
    watches.drain().await;
    let before = served.metric("watch_polls");
    for number in 0..100 {
        client.put(&number.to_string(), "").await.unwrap();
        assert_eq!(watches.next().await.watch_id, number);
    }
    // A read also ends when it has waited for two seconds.
    let polls = served.metric("watch_polls") - before;
    assert!((100..200).contains(&polls), "{polls}");
}

#[tokio::test]
async fn watch_of_an_unused_key_space_outlasts_the_removal_of_another_namespace() {
    let (served, client) = Served::start().await;
    let (kv, other) = (served.node.kv(), quorate::ShardKey::new("other", "tenant").unwrap());
    let mut watch = client.watch(watch_all(0)).await;
    kv.call::<(i64, i64)>(&other, quorate_services::etcd::protocol::GRANT, &(7, 60), PATIENCE)
        .await
        .unwrap();
    kv.call::<(i64, ())>(&other, quorate_services::etcd::protocol::REVOKE, &7, PATIENCE)
        .await
        .unwrap();
    kv.remove_namespace(&other, PATIENCE).await.unwrap();
    assert!(client.put("a", "").await.unwrap() > 2);
    assert_eq!(watch.next().await.events.len(), 1);
}
