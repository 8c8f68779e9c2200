//! Reads that wait for the next changes.

use std::future::{pending, poll_fn};
use std::ops::RangeInclusive;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};

use quorate_replicator::{ReadError, ShardKey, StateMachine as _};
use quorate_shard::kv::{Changes, Op};
use quorate_shard::{
    Awaited, Extension, Refusal, ShardContext, ShardView, Shards, Table, envelope,
};

use crate::support::{Harness, shard};

fn orders() -> ShardKey {
    shard("acme/orders")
}

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// A read that waits, and is polled by hand.
struct Reader {
    read: Pin<Box<dyn Future<Output = Result<Changes, ReadError>>>>,
    woken: Arc<Flag>,
    timed_out: Arc<AtomicBool>,
}

impl Reader {
    fn waiting(harness: &Harness, from: u64, prefix: &'static [u8]) -> Self {
        let (kv, timed_out) = (harness.shards.kv(), Arc::new(AtomicBool::new(false)));
        let flag = Arc::clone(&timed_out);
        let timeout =
            poll_fn(move |_| if flag.load(Relaxed) { Poll::Ready(()) } else { Poll::Pending });
        let read = Box::pin(async move { kv.next_changes(&orders(), from, prefix, timeout).await });
        let mut reader = Self { read, woken: Arc::default(), timed_out };
        assert!(reader.poll().is_pending());
        reader
    }

    fn poll(&mut self) -> Poll<Result<Changes, ReadError>> {
        let waker = Waker::from(Arc::clone(&self.woken));
        self.read.as_mut().poll(&mut Context::from_waker(&waker))
    }

    fn is_woken(&self) -> bool {
        self.woken.0.load(Relaxed)
    }

    /// Returns the revisions of the changes, and the `next` of the page.
    #[track_caller]
    fn page(mut self) -> (Vec<u64>, u64) {
        assert!(self.is_woken() || self.timed_out.load(Relaxed), "the reader still sleeps");
        match self.poll() {
            Poll::Ready(Ok(Changes::Changes { changes, next, .. })) => {
                (changes.iter().map(|change| change.revision).collect(), next)
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn write_wakes_only_the_readers_of_its_key() {
    let mut harness = Harness::new(Shards::builder());
    let [all, a, b] = [&b""[..], b"a/", b"b/"].map(|prefix| Reader::waiting(&harness, 1, prefix));
    harness.op(&shard("acme/users"), Op::put(b"a/1", b"").encode());
    harness.op(&orders(), Op::delete(b"a/1").encode());
    assert!(!all.is_woken() && !a.is_woken());
    // This write creates the namespace.
    let passing = Op::Put { key: b"a/1", value: b"", ttl_ms: Some(5), condition: None };
    harness.op(&orders(), passing.encode());
    assert_eq!([all.page(), a.page()], [(vec![1], 2), (vec![1], 2)]);
    let a = Reader::waiting(&harness, 2, b"a/");
    harness.pass(5);
    assert_eq!(a.page(), (vec![2], 3));
    assert!(!b.is_woken());
}

#[test]
fn writes_to_other_keys_do_not_compact_a_waiting_reader() {
    let mut harness = Harness::new(Shards::builder().limit(|limits| limits.changes_max = 2));
    let [woken, idle] = [b"a", b"b"].map(|prefix| Reader::waiting(&harness, 1, prefix));
    for key in [b"x", b"x", b"x", b"x", b"a", b"x"] {
        harness.op(&orders(), Op::put(key, b"").encode());
    }
    idle.timed_out.store(true, Relaxed);
    assert_eq!([woken.page(), idle.page()], [(vec![5], 7), (vec![], 7)]);
}

#[test]
fn reader_learns_of_a_change_that_was_dropped_at_once() {
    let mut harness = Harness::new(Shards::builder());
    let mut reader = Reader::waiting(&harness, 1, b"a");
    harness.op(&orders(), Op::put(b"a", &[0; 300_000]).encode());
    assert!(reader.is_woken());
    assert_eq!(reader.poll(), Poll::Ready(Ok(Changes::Compacted { oldest: 2 })));
}

#[test]
fn snapshot_delivers_its_changes_and_closing_ends_the_wait() {
    let mut leader = Harness::new(Shards::builder());
    leader.op(&orders(), Op::put(b"a", b"").encode());
    leader.checkpoint();
    let mut follower = Harness::new(Shards::builder());
    let [a, b] = [b"a", b"b"].map(|prefix| Reader::waiting(&follower, 1, prefix));
    follower.machine.restore(&mut leader.store.reader()).unwrap();
    assert_eq!([a.page(), b.page()], [(vec![1], 2), (vec![], 2)]);

    let mut reader = Reader::waiting(&follower, 2, b"");
    drop(follower);
    assert!(reader.is_woken());
    assert_eq!(reader.poll(), Poll::Ready(Err(ReadError::Closed)));
}

/// Raises named flags for 5 ms, in an unwatched table. A query waits while a flag is as last seen.
#[derive(Debug)]
struct Flags;

impl Extension for Flags {
    fn name(&self) -> &'static str {
        "flags"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        1000..=1000
    }

    fn tables(&self) -> &'static [Table] {
        const { &[Table::new(100)] }
    }

    fn apply(
        &self,
        _: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        _: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let name: &str = envelope::decode_body(body)?;
        context.put(100, name.as_bytes(), Some(context.log_time().plus_ms(5)), &[])
    }

    fn query(
        &self,
        _: u16,
        body: &[u8],
        view: ShardView<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let (name, _): (&str, bool) = envelope::decode_body(body)?;
        answer.push(view.get(100, name.as_bytes()).is_some().into());
        Ok(())
    }

    fn awaited(&self, _: u16, body: &[u8], view: ShardView<'_>) -> Option<Awaited> {
        let (name, seen): (&str, bool) = envelope::decode_body(body).ok()?;
        (view.get(100, name.as_bytes()).is_some() == seen).then(|| Awaited::new(100, name))
    }
}

#[test]
fn query_waits_for_a_write_or_expiry_of_its_rows() {
    let mut harness = Harness::new(Shards::builder().extension(Flags));
    let kv = harness.shards.kv();
    let ask = async |seen: bool| {
        let query = envelope::encode_op(1000, &("a", seen));
        let answer = kv.waiting_query(&orders(), &query, pending()).await?;
        Ok::<_, ReadError>(answer.last() == Some(&1))
    };
    let woken = Arc::new(Flag::default());
    let waker = Waker::from(Arc::clone(&woken));
    let context = &mut Context::from_waker(&waker);

    let mut raised = pin!(ask(false));
    assert!(raised.as_mut().poll(context).is_pending());
    harness.op(&orders(), envelope::encode_op(1000, &"b"));
    harness.op(&orders(), Op::put(b"a", b"").encode());
    assert!(!woken.0.load(Relaxed));
    harness.op(&orders(), envelope::encode_op(1000, &"a"));
    assert!(woken.0.swap(false, Relaxed));
    assert_eq!(raised.poll(context), Poll::Ready(Ok(true)));
    assert_eq!(pin!(ask(false)).poll(context), Poll::Ready(Ok(true)));

    let mut expired = pin!(ask(true));
    assert!(expired.as_mut().poll(context).is_pending());
    harness.pass(5);
    assert!(woken.0.load(Relaxed));
    assert_eq!(expired.poll(context), Poll::Ready(Ok(false)));

    let mut closed = pin!(ask(false));
    assert!(closed.as_mut().poll(context).is_pending());
    drop(harness);
    assert_eq!(closed.poll(context), Poll::Ready(Err(ReadError::Closed)));
}

#[test]
fn removal_of_the_namespace_ends_its_readers_as_compacted() {
    let mut harness = Harness::new(Shards::builder());
    harness.op(&orders(), Op::put(b"a", b"").encode());
    harness.op(&orders(), Op::delete(b"a").encode());
    let mut reader = Reader::waiting(&harness, 3, b"b");
    harness.op(&orders(), crate::removal::removal());
    assert!(reader.is_woken());
    assert_eq!(reader.poll(), Poll::Ready(Ok(Changes::Compacted { oldest: 4 })));

    let reader = Reader::waiting(&harness, 1, b"a");
    harness.op(&orders(), Op::put(b"a", b"").encode());
    assert_eq!(reader.page(), (vec![4], 5));
}
