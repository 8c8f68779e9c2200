//! The counters of a gateway.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use quorate::status::Measurement;
use tonic::Code;

/// The names of gRPC's codes, by number.
const CODES: &str = "OK Canceled Unknown InvalidArgument DeadlineExceeded NotFound AlreadyExists \
    PermissionDenied ResourceExhausted FailedPrecondition Aborted OutOfRange Unimplemented \
    Internal Unavailable DataLoss Unauthenticated";

#[derive(Debug, Default)]
pub(crate) struct Stats {
    requests: Mutex<BTreeMap<&'static str, u64>>,
    failures: [AtomicU64; Code::Unauthenticated as usize + 1],
    pub(crate) shortages: AtomicU64,
    pub(crate) watches: AtomicU64,
    pub(crate) overflows: AtomicU64,
    pub(crate) compacted: AtomicU64,
    pub(crate) polls: AtomicU64,
    pub(crate) poll_failures: AtomicU64,
}

impl Stats {
    pub(crate) fn count_request(&self, method: &'static str) {
        *self.requests.lock().entry(method).or_default() += 1;
    }

    pub(crate) fn count_failure(&self, code: Code) {
        self.failures[code as usize].fetch_add(1, Relaxed);
    }

    pub(crate) fn measure(&self) -> Vec<Measurement> {
        let counter =
            |name, help, value: &AtomicU64| Measurement::counter(name, help, value.load(Relaxed));
        let mut all = vec![
            Measurement::gauge("quorate_etcd_watches", "etcd watches.", self.watches.load(Relaxed)),
            counter(
                "quorate_etcd_response_shortages",
                "Large etcd responses that waited or failed, because others were not yet sent.",
                &self.shortages,
            ),
            counter(
                "quorate_etcd_watch_overflows",
                "Times that an etcd watch fell behind, because its client read too slowly.",
                &self.overflows,
            ),
            counter(
                "quorate_etcd_watches_compacted",
                "etcd watches that ended, because their next revision was compacted.",
                &self.compacted,
            ),
            counter(
                "quorate_etcd_watch_polls",
                "Reads of new events, each for all etcd watches of a principal.",
                &self.polls,
            ),
            counter(
                "quorate_etcd_watch_poll_failures",
                "Reads of new events for etcd watches that failed.",
                &self.poll_failures,
            ),
        ];
        for (method, count) in &*self.requests.lock() {
            let requests = Measurement::counter("quorate_etcd_requests", "etcd requests.", *count);
            all.push(requests.label("method", method));
        }
        for (code, count) in CODES.split(' ').zip(&self.failures).skip(1) {
            let failures = counter("quorate_etcd_failures", "etcd requests that failed.", count);
            all.push(failures.label("code", code));
        }
        all
    }
}
