//! The watches of one principal, and the queue of each of its streams.
//!
//! Events, answers and progress share that queue. Progress therefore never overtakes an event.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use prost::Message as _;
use quorate_client::account::Share;
use quorate_services::etcd::protocol::KeyRange;
use tokio::sync::Notify;

use crate::errors::TOO_MANY_REQUESTS;
use crate::messages::{Event, WatchCreate, WatchResponse};
use crate::tenant::Tenant;
use crate::wire::REQUEST_BYTES_MAX;

/// The most watches of one principal on one gateway.
const WATCHES_MAX: usize = 128 << 10;

/// A watch falls behind instead of adding to a queue of this size. Queues share keys and values.
const QUEUE_BYTES_MAX: usize = 4 << 20;

/// The id in a response that concerns no single watch.
const NO_WATCH: i64 = -1;

pub(super) type StreamId = u64;

#[derive(Debug)]
pub(super) struct Table {
    tenant: Arc<Tenant>,
    /// The watches that are not behind have their events up to this revision.
    revision: i64,
    streams: HashMap<StreamId, Stream>,
    next_stream: StreamId,
    watches: usize,
    /// All watches, by a prefix that all their keys have.
    index: BTreeMap<Bytes, BTreeSet<(StreamId, i64)>>,
    /// The streams that have asked for progress, with the revision that the node had then.
    asking: BTreeMap<StreamId, i64>,
}

#[derive(Debug)]
struct Stream {
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    behind: BTreeSet<i64>,
    /// The watch that has read last. Those that are behind take turns.
    served: i64,
    queue: Queue,
}

#[derive(Debug)]
struct Queue {
    responses: VecDeque<WatchResponse>,
    bytes: usize,
    /// The memory reserved for the events that the hub has queued.
    share: Share,
    wake: Arc<Notify>,
}

#[derive(Clone, Debug)]
pub(super) struct Watch {
    pub(super) request: WatchCreate,
    /// It needs no event before this revision.
    pub(super) from: i64,
    /// The node's revision when the watch was created.
    pub(super) created: i64,
    /// Whether it has had no events since the last interval of progress.
    is_quiet: bool,
}

impl Table {
    pub(super) fn new(tenant: Arc<Tenant>, revision: i64) -> Self {
        let (streams, index, asking) = Default::default();
        Self { tenant, revision, streams, next_stream: 0, watches: 0, index, asking }
    }

    pub(super) fn open(&mut self, wake: Arc<Notify>) -> StreamId {
        let queue = Queue { responses: VecDeque::new(), bytes: 0, share: Share::default(), wake };
        let (watches, behind) = Default::default();
        self.next_stream += 1;
        self.streams
            .insert(self.next_stream, Stream { watches, next_id: 0, behind, served: 0, queue });
        self.next_stream
    }

    pub(super) fn close(&mut self, id: StreamId) {
        while let Some((&watch, _)) = self.stream(id).watches.first_key_value() {
            self.remove(id, watch);
        }
        self.streams.remove(&id);
        self.asking.remove(&id);
    }

    fn stream(&mut self, id: StreamId) -> &mut Stream {
        self.streams.get_mut(&id).expect("a stream is in the table until it closes")
    }

    fn response(&self, watch_id: i64, revision: i64) -> WatchResponse {
        WatchResponse { header: self.tenant.header(revision), watch_id, ..Default::default() }
    }

    /// Returns the queued responses of a stream.
    pub(super) fn take(&mut self, id: StreamId) -> (VecDeque<WatchResponse>, Share) {
        let queue = &mut self.stream(id).queue;
        queue.bytes = 0;
        (std::mem::take(&mut queue.responses), std::mem::take(&mut queue.share))
    }

    /// Adds a watch to a stream, while the node is at `revision`.
    pub(super) fn create(&mut self, id: StreamId, revision: i64, mut request: WatchCreate) {
        if self.watches == WATCHES_MAX {
            return self.refuse(id, revision, TOO_MANY_REQUESTS.text());
        }
        let stream = self.stream(id);
        let mut watch = request.watch_id;
        if watch == 0 {
            while stream.watches.contains_key(&stream.next_id) {
                stream.next_id += 1;
            }
            (watch, stream.next_id) = (stream.next_id, stream.next_id + 1);
        } else if stream.watches.contains_key(&watch) {
            let reason = "mvcc: duplicate watch ID provided on the WatchStream";
            return self.refuse(id, revision, reason.into());
        }
        // The fields of a request would keep its whole buffer alive.
        request.key =
            Bytes::copy_from_slice(if request.key.is_empty() { &[0] } else { &request.key });
        request.range_end = Bytes::copy_from_slice(&request.range_end);
        request.filters = (0..2).filter(|kind| request.filters.contains(kind)).collect();
        self.index.entry(prefix(&request)).or_default().insert((id, watch));
        self.watches += 1;
        self.tenant.shared.stats.watches.fetch_add(1, Relaxed);
        let from = if request.start_revision == 0 { revision + 1 } else { request.start_revision };
        let (is_behind, created) = (from <= self.revision, self.response(watch, revision));
        let stream = self.stream(id);
        stream.watches.insert(watch, Watch { request, from, created: revision, is_quiet: true });
        stream.behind.extend(is_behind.then_some(watch));
        stream.queue.push(WatchResponse { created: true, ..created });
    }

    /// Answers a request for a watch that is not created.
    pub(super) fn refuse(&mut self, id: StreamId, revision: i64, cancel_reason: String) {
        let response = self.response(NO_WATCH, revision);
        let refusal = WatchResponse { created: true, canceled: true, cancel_reason, ..response };
        self.stream(id).queue.push(refusal);
    }

    /// Ends a watch, if it exists.
    pub(super) fn cancel(
        &mut self,
        id: StreamId,
        watch: i64,
        revision: i64,
        compact_revision: i64,
        cancel_reason: String,
    ) {
        if self.remove(id, watch) {
            let response = self.response(watch, revision);
            let end = WatchResponse { canceled: true, compact_revision, cancel_reason, ..response };
            self.stream(id).queue.push(end);
            self.answer_progress(id);
        }
    }

    fn remove(&mut self, id: StreamId, watch: i64) -> bool {
        self.stream(id).behind.remove(&watch);
        let Some(removed) = self.stream(id).watches.remove(&watch) else { return false };
        let prefix = prefix(&removed.request);
        let others = self.index.get_mut(&prefix).expect("every watch is in the index");
        others.remove(&(id, watch));
        if others.is_empty() {
            self.index.remove(&prefix);
        }
        self.watches -= 1;
        self.tenant.shared.stats.watches.fetch_sub(1, Relaxed);
        true
    }

    /// Queues the events that follow the table's revision, up to `through`.
    pub(super) fn dispatch(&mut self, events: &[Event], through: i64) {
        let mut candidates = BTreeMap::<_, Vec<_>>::new();
        for event in events {
            let key = event.kv.as_ref().map_or(&[][..], |kv| &kv.key);
            for id in prefixes_of(&self.index, key).flatten() {
                let stream = &self.streams[&id.0];
                if !stream.behind.contains(&id.1) && stream.watches[&id.1].wants(event) {
                    candidates.entry(*id).or_default().push(event);
                }
            }
        }
        let account = Arc::clone(&self.tenant.account);
        for ((id, watch), events) in candidates {
            let (response, revision) = (self.response(watch, through), self.revision);
            let stream = self.stream(id);
            let bytes = stream.queue.bytes
                + size_of_val(&response)
                + events.iter().copied().map(memory).sum::<usize>();
            if stream.queue.bytes < QUEUE_BYTES_MAX
                && account.events.try_cover(&mut stream.queue.share, bytes)
            {
                stream.deliver(response, events);
            } else {
                stream.leave_behind(watch, revision);
                self.tenant.shared.stats.overflows.fetch_add(1, Relaxed);
            }
        }
        self.revision = through;
        let asking: Vec<_> = self.asking.keys().copied().collect();
        asking.into_iter().for_each(|id| self.answer_progress(id));
    }

    /// Skips to `revision`. Each watch then reads by itself from where it was.
    pub(super) fn leave_all_behind(&mut self, revision: i64) {
        for stream in self.streams.values_mut() {
            for watch in Vec::from_iter(stream.watches.keys().copied()) {
                stream.leave_behind(watch, self.revision);
            }
        }
        self.revision = revision;
    }

    pub(super) fn has_queued(&mut self, id: StreamId) -> bool {
        !self.stream(id).queue.responses.is_empty()
    }

    pub(super) fn is_behind(&mut self, id: StreamId) -> bool {
        !self.stream(id).behind.is_empty()
    }

    /// Returns the watch whose turn it is to catch up, with its id.
    pub(super) fn next_behind(&mut self, id: StreamId) -> Option<(i64, Watch)> {
        let Stream { watches, behind, served, .. } = self.stream(id);
        *served =
            *behind.range((Excluded(*served), Unbounded)).next().or_else(|| behind.first())?;
        Some((*served, watches[served].clone()))
    }

    /// Queues the events that a watch has read by itself, up to `through`.
    pub(super) fn catch_up(&mut self, id: StreamId, watch: i64, events: &[Event], through: i64) {
        let (response, has_caught_up) = (self.response(watch, through), through >= self.revision);
        let stream = self.stream(id);
        let wanted = events.iter().filter(|event| stream.watches[&watch].wants(event)).collect();
        stream.deliver(response, wanted);
        stream.watches.entry(watch).and_modify(|watch| watch.from = through + 1);
        if has_caught_up {
            stream.behind.remove(&watch);
            self.answer_progress(id);
        }
    }

    /// Promises the stream its progress, once it has all events up to the node's `revision`.
    pub(super) fn request_progress(&mut self, id: StreamId, revision: i64) {
        let watches = &self.stream(id).watches;
        // As etcd, stay silent while the stream has no watch, or one that has not started.
        let has_started = |watch: &Watch| watch.request.start_revision <= revision + 1;
        if !watches.is_empty() && watches.values().all(has_started) {
            self.asking.insert(id, revision);
            self.answer_progress(id);
        }
    }

    fn answer_progress(&mut self, id: StreamId) {
        let (revision, Some(&asked)) = (self.revision, self.asking.get(&id)) else { return };
        let (response, stream) = (self.response(NO_WATCH, revision), self.stream(id));
        // A client resumes after the progress, so that must not be before an event that it has.
        let is_level = |watch: &Watch| watch.from <= revision + 1;
        if revision >= asked && stream.behind.is_empty() && stream.watches.values().all(is_level) {
            stream.queue.push(response);
            self.asking.remove(&id);
        }
    }

    /// Sends the revision to the watches that want it after an interval without events.
    pub(super) fn notify_quiet_watches(&mut self, id: StreamId) {
        let (revision, response) = (self.revision, self.response(NO_WATCH, self.revision));
        let Stream { watches, behind, queue, .. } = self.stream(id);
        for (&watch_id, watch) in watches.iter_mut().filter(|(_, it)| it.request.progress_notify) {
            let is_level = !behind.contains(&watch_id) && watch.from <= revision + 1;
            if std::mem::replace(&mut watch.is_quiet, true) && is_level {
                queue.push(WatchResponse { watch_id, ..response.clone() });
            }
        }
    }
}

impl Stream {
    /// Queues `events` for the watch of `response`: in one response, unless it allows fragments.
    fn deliver(&mut self, mut response: WatchResponse, events: Vec<&Event>) {
        let watch = self.watches.get_mut(&response.watch_id).expect("the caller has found it");
        let mut bytes = 0;
        for event in events {
            let prev_kv = event.prev_kv.as_ref().filter(|_| watch.request.prev_kv).cloned();
            let event = Event { kind: event.kind, kv: event.kv.clone(), prev_kv };
            bytes += event.encoded_len();
            if watch.request.fragment && bytes > REQUEST_BYTES_MAX && !response.events.is_empty() {
                let events = std::mem::take(&mut response.events);
                self.queue.push(WatchResponse { events, fragment: true, ..response.clone() });
                bytes = event.encoded_len();
            }
            response.events.push(event);
        }
        if !response.events.is_empty() {
            watch.is_quiet = false;
            self.queue.push(response);
        }
    }

    /// Lets a watch that has its events up to `revision` read the later ones by itself.
    fn leave_behind(&mut self, watch: i64, revision: i64) {
        if self.behind.insert(watch) {
            self.watches.entry(watch).and_modify(|it| it.from = it.from.max(revision + 1));
            self.queue.wake.notify_one();
        }
    }
}

impl Queue {
    fn push(&mut self, response: WatchResponse) {
        let structures = size_of_val(&response) + size_of::<Event>() * response.events.capacity();
        self.bytes += structures + response.encoded_len();
        self.responses.push_back(response);
        self.wake.notify_one();
    }
}

impl Watch {
    fn wants(&self, event: &Event) -> bool {
        let WatchCreate { key, range_end: end, filters, .. } = &self.request;
        // The filter against a type of event has the number of that type.
        !filters.contains(&event.kind)
            && event.kv.as_ref().is_some_and(|kv| {
                kv.mod_revision >= self.from && KeyRange { key, end }.contains(&kv.key)
            })
    }
}

/// Returns the bytes that an event takes, or keeps alive.
pub(super) fn memory(event: &Event) -> usize {
    let pairs = event.kv.iter().chain(&event.prev_kv);
    size_of::<Event>() + pairs.map(|it| it.key.len() + it.value.len()).sum::<usize>()
}

/// Returns a prefix that all keys of a watch have.
fn prefix(request: &WatchCreate) -> Bytes {
    let WatchCreate { key, range_end: end, .. } = request;
    let common = key.iter().zip(end).take_while(|(a, b)| a == b).count();
    key.slice(
        ..match end[..] {
            [] => key.len(),
            [0] => 0,
            // The usual end of a prefix raises its last byte.
            _ if end.len() == common + 1
                && key.get(common) == Some(&end[common].wrapping_sub(1)) =>
            {
                common + 1
            }
            _ => common,
        },
    )
}

/// Returns the entries of all prefixes of `key`, in a time that does not grow with the others.
fn prefixes_of<'a, T>(index: &'a BTreeMap<Bytes, T>, key: &'a [u8]) -> impl Iterator<Item = &'a T> {
    let mut rest = Some(key);
    std::iter::from_fn(move || {
        loop {
            // Everything between a prefix and the key begins with that prefix.
            let key = rest?;
            let (before, found) = index.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
            let common = before.iter().zip(key).take_while(|(a, b)| a == b).count();
            if common == before.len() {
                rest = common.checked_sub(1).map(|shorter| &key[..shorter]);
                return Some(found);
            }
            rest = Some(&key[..common]);
        }
    })
}
