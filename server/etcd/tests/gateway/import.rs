//! Imports from another gateway. `server/etcd/check` imports from etcd.

use quorate_etcd_gateway::import::{
    self, ImportError, Imported, Importer, Progress, SourceOptions,
};
use quorate_etcd_gateway::messages::*;
use tokio::sync::watch;
use tonic::Code;

use crate::harness::*;

async fn begin<R: FnMut(Progress)>(
    from: &Served,
    to: &Served,
    report: R,
) -> Result<Importer<R>, ImportError> {
    let mut source = SourceOptions::default();
    source.url = from.server.url().into();
    Importer::begin(source, to.node.kv().clone(), default_space(), PATIENCE, report).await
}

/// Runs `write` once the cut-over has begun to read the keys.
async fn finish_beside(
    from: &Served,
    to: &Served,
    write: impl Future,
) -> Result<Imported, ImportError> {
    let (report, mut has_begun) = watch::channel(());
    let importer = begin(from, to, move |_| report.send_replace(())).await?;
    let write = async {
        has_begun.changed().await.unwrap();
        write.await;
    };
    tokio::join!(importer.finish(), write).0
}

fn delete_op(key: &'static str) -> RequestOp {
    let delete = DeleteRequest { key: key.into(), ..Default::default() };
    RequestOp { request_delete_range: Some(delete), ..Default::default() }
}

#[tokio::test]
async fn interrupted_import_ends_with_the_keys_leases_and_last_events_of_the_source() {
    let ((from, old), (to, new)) = tokio::join!(Served::start(), Served::start());
    old.fill(3000, |number| number.to_string().into()).await;
    old.grant(7).await;
    let large = PutRequest { lease: 7, ..put("large", vec![1; 1_400_000]) };
    old.call::<PutResponse>("KV/Put", large).await.unwrap();
    let (report, mut reached) = watch::channel(0);
    let report = |progress| {
        if let Progress::Following { revision } = progress {
            report.send_replace(revision);
        }
    };
    let write = async {
        reached.changed().await.unwrap();
        let revision = old.put("00001", "followed").await.unwrap();
        reached.wait_for(|it| *it == revision).await.unwrap();
    };
    tokio::select! {
        ended = begin(&from, &to, report).await.unwrap().follow() => panic!("{ended:?}"),
        () = write => {}
    }
    assert_fails(new.range(all()).await, Code::Unavailable, "being imported");
    assert_fails(new.put("a", "").await, Code::Unavailable, "being imported");

    old.txn(vec![delete_op("00002"), delete_op("02999"), put_op("00003", "")]).await.unwrap();
    old.compact(old.put("00001", "missed").await.unwrap()).await.unwrap();
    old.txn(vec![put_op("z", ""), delete_op("00004"), put_op("a", "")]).await.unwrap();
    let done = begin(&from, &to, drop).await.unwrap().finish().await.unwrap();
    assert_eq!((done.keys, done.leases), (3000, 1));
    assert!(old.range(all()).await.unwrap().kvs == new.range(all()).await.unwrap().kvs);
    let events = async |client: &Client| client.watch(watch_all(done.revision)).await.drain().await;
    assert_eq!(events(&old).await, events(&new).await);
    let earlier = RangeRequest { revision: done.revision - 1, ..all() };
    assert_fails(new.range(earlier).await, Code::OutOfRange, "compacted");
    let lease: Lease = new.call("Lease/LeaseKeepAlive", LeaseId { id: 7 }).await.unwrap();
    assert_eq!((lease.ttl, new.put("next", "").await.unwrap()), (3600, done.revision + 1));
    let refused = import::abort(to.node.kv().clone(), default_space(), PATIENCE).await;
    assert!(matches!(refused, Err(ImportError::InUse)));
}

#[tokio::test]
async fn source_with_a_writer_is_not_cut_over_and_an_abort_leaves_nothing() {
    let ((from, old), (to, new)) = tokio::join!(Served::start(), Served::start());
    old.fill(3000, |_| Vec::new()).await;
    let write = async { while old.put("busy", "").await.is_ok() {} };
    tokio::select! {
        ended = begin(&from, &to, drop).await.unwrap().finish() => {
            assert!(matches!(ended, Err(ImportError::StillWritten { key, .. }) if key == "busy"));
        }
        () = write => panic!("a put has failed"),
    }
    import::abort(to.node.kv().clone(), default_space(), PATIENCE).await.unwrap();
    assert_eq!((new.put("a", "").await.unwrap(), new.range(all()).await.unwrap().count), (2, 1));
}

#[tokio::test]
async fn writer_that_only_grants_leases_or_deletes_their_keys_stops_the_cut_over() {
    let ((from, old), (to, _)) = tokio::join!(Served::start(), Served::start());
    old.grant(7).await;
    old.call::<PutResponse>("KV/Put", PutRequest { lease: 7, ..put("lock", "") }).await.unwrap();
    let ended = finish_beside(&from, &to, old.grant(8)).await;
    assert!(matches!(ended, Err(ImportError::StillGranted { lease: 8 })));
    let ended = finish_beside(&from, &to, old.txn(vec![delete_op("lock")])).await;
    assert!(matches!(ended, Err(ImportError::StillWritten { key, .. }) if key == "lock"));
}

#[tokio::test]
async fn unfinished_import_is_a_problem_and_takes_no_keys_from_another_source() {
    let ((from, old), (to, new), (wrong, other)) =
        tokio::join!(Served::start(), Served::start(), Served::start());
    old.put("a", "right").await.unwrap();
    old.put("unchanged", "").await.unwrap();
    finish_beside(&from, &to, old.grant(8)).await.unwrap_err();
    to.until_problem("etcd_import_unfinished", true).await;
    let is_refused =
        async || matches!(begin(&wrong, &to, drop).await, Err(ImportError::OtherSource { .. }));
    assert!(is_refused().await, "an empty source");
    for _ in 0..2 {
        other.put("a", "wrong").await.unwrap();
        assert!(is_refused().await, "a source with the same key");
    }
    other.compact(other.put("a", "wrong").await.unwrap()).await.unwrap();
    assert!(is_refused().await, "a compacted source that has created the key at the same revision");
    other.delete_all().await.unwrap();
    other.compact(other.put("b", "").await.unwrap()).await.unwrap();
    assert!(is_refused().await, "a compacted source");

    old.compact(old.put("a", "newer").await.unwrap()).await.unwrap();
    begin(&from, &to, drop).await.unwrap().finish().await.unwrap();
    assert_eq!(new.range(all()).await.unwrap().kvs[0].value, "newer");
    to.until_problem("etcd_import_unfinished", false).await;
}

#[tokio::test]
async fn one_equal_key_does_not_make_a_compacted_source_the_same() {
    let ((from, old), (to, _), (wrong, other)) =
        tokio::join!(Served::start(), Served::start(), Served::start());
    for (theirs, others) in [("config", "config"), ("a", "x"), ("b", "y")] {
        old.put(theirs, "").await.unwrap();
        other.put(others, "").await.unwrap();
    }
    other.compact(other.put("z", "").await.unwrap()).await.unwrap();
    finish_beside(&from, &to, old.grant(8)).await.unwrap_err();
    assert!(matches!(begin(&wrong, &to, drop).await, Err(ImportError::OtherSource { .. })));
}

#[tokio::test]
async fn import_follows_its_source_over_a_restart() {
    let mut config = open_config();
    // No other test takes a port of this address meanwhile.
    let host = if cfg!(target_os = "linux") { "127.0.0.65" } else { "127.0.0.1" };
    let ((from, _), (to, _)) =
        tokio::join!(Served::with(|it| it.etcd.listen = format!("{host}:0")), Served::start());
    let (report, mut reached) = watch::channel(None);
    let importer = begin(&from, &to, |it| report.send(Some(it)).unwrap()).await.unwrap();
    let restart = async {
        reached.changed().await.unwrap();
        config.etcd.listen = from.server.address().to_string();
        from.server.close().await;
        let (_again, client) = Served::of(from.node, &config).await;
        client.put("a", "").await.unwrap();
        reached
            .wait_for(|it| matches!(it, Some(Progress::Following { revision: 2 })))
            .await
            .unwrap();
    };
    tokio::select! {
        ended = importer.follow() => panic!("{ended:?}"),
        () = restart => {}
    }
}
