//! Reads from all validators, until enough of them have given the same answer.
//!
//! An honest node has passed its own barrier during the call, so each of its answers is as fresh as
//! the caller has asked. Answers of different attempts therefore confirm each other.
//!
//! During concurrent writes, nodes may answer at different heights. After a disagreement, the
//! client asks for [samples](crate::samples) over ever longer times, until those of two nodes
//! overlap.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_replicator::{ErrorKind, NodeId, ReadError};
use quorate_shard::kv::KvReadError;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout_at};

use super::validators::{RETRY_PAUSE, Validators, names};
use crate::call::Unanswered;
use crate::links::NoLink;
use crate::protocol::{self, ReadFailure, Request};
use crate::samples::{self, Digest, Samples};

/// How long the slower nodes have to end a disagreement, before the others are asked again.
const DISAGREEMENT_PAUSE: Duration = Duration::from_millis(1);

/// How long a node samples a read at the first request for samples. It doubles with each attempt.
const SAMPLING_FIRST: Duration = Duration::from_millis(2);

/// The client remembers about this many answers of each node.
const DIGESTS_MAX: usize = 4 * samples::SAMPLES_MAX;

/// Derives a result from the last answers of the nodes, if honest ones need not be equal.
pub(crate) type Merge<T> = fn(&Validators, &BTreeMap<NodeId, T>) -> Option<T>;

/// The digests of one node's answers to a read, over all attempts.
#[derive(Default)]
struct Answers {
    attempts: u32,
    digests: BTreeSet<Digest>,
    last: Digest,
}

impl Validators {
    /// Returns the first answer that enough validators give, or that `merge` derives.
    pub(crate) async fn read<T: DeserializeOwned, E: From<ReadError> + ReadFailure>(
        &self,
        request: &Request,
        deadline: Instant,
        merge: Merge<T>,
    ) -> Result<T, E> {
        self.ready(deadline).await.map_err(|no_link| match no_link {
            NoLink::Closed => ReadError::Closed,
            NoLink::Unreachable(problem) => ReadError::Unreachable { problem },
        })?;
        self.unless_closed(self.compare(request, deadline, merge)).await.ok_or(ReadError::Closed)?
    }

    async fn compare<T: DeserializeOwned, E: From<ReadError> + ReadFailure>(
        &self,
        request: &Request,
        deadline: Instant,
        merge: Merge<T>,
    ) -> Result<T, E> {
        let ask = |node, sampling, pause| self.sample(node, request, sampling, (pause, deadline));
        let mut asked = FuturesUnordered::from_iter(
            self.nodes().into_iter().map(|node| ask(node, None, Duration::ZERO)),
        );
        let (mut heard, mut idle) = (BTreeMap::<NodeId, Answers>::new(), Vec::new());
        let (mut values, mut errors) = (BTreeMap::<_, T>::new(), BTreeMap::<_, E>::new());
        while let Ok(Some(answer)) = timeout_at(deadline, asked.next()).await {
            let Some((node, Samples { earlier, last })) = answer? else { continue };
            match protocol::decode(&last) {
                Ok(Ok(value)) => drop((errors.remove(&node), values.insert(node, value))),
                Ok(Err(error)) => drop((values.remove(&node), errors.insert(node, error))),
                Err(_) => continue,
            }
            let attempts = heard.entry(node).or_default().add(&earlier, &last);
            let has_failed = |node: &NodeId| errors.get(node).is_some_and(is_of_node);
            let confirmed = heard.iter().find(|(node, Answers { last, .. })| {
                let agreeing =
                    heard.iter().filter(|it| it.1.digests.contains(last)).map(|it| *it.0);
                if has_failed(node) {
                    self.is_quorum(agreeing)
                } else {
                    self.include_honest(agreeing)
                }
            });
            if let Some((node, _)) = confirmed {
                return values
                    .remove(node)
                    .ok_or_else(|| errors.remove(node).expect("it has answered"));
            }
            if let Some(merged) = merge(self, &values) {
                return Ok(merged);
            }
            let time = SAMPLING_FIRST.saturating_mul(2_u32.saturating_pow(attempts - 1));
            idle.push(match !has_failed(&node) {
                true => ask(node, Some(time), DISAGREEMENT_PAUSE),
                false => ask(node, None, time.min(RETRY_PAUSE)),
            });
            if self.include_honest(heard.keys().copied()) {
                asked.extend(idle.drain(..));
            }
        }
        if values.is_empty() {
            return Err(ReadError::Timeout.into());
        }
        let others = names(self.nodes().into_iter().filter(|node| !values.contains_key(node)));
        let problem =
            format!("too few agree among {}; no answer from {others}", names(values.into_keys()));
        Err(ReadError::Unconfirmed { problem }.into())
    }

    /// Sends `read` to one node. If `sampling` is set, the node repeats the read for that long, and
    /// returns the answers that it has seen.
    async fn sample(
        &self,
        node: NodeId,
        read: &Request,
        sampling: Option<Duration>,
        times: (Duration, Instant),
    ) -> Result<Option<(NodeId, Samples)>, ReadError> {
        let sampled = sampling.map(|time| Request::Samples { read: Box::new(read.clone()), time });
        let (body, _) = match self.ask(node, sampled.as_ref().unwrap_or(read), times).await {
            Ok(answer) => answer,
            Err(Unanswered::TooLarge(size)) => return Err(protocol::too_large_read(size)),
            Err(_) => return Ok(None),
        };
        let samples = match sampled {
            Some(_) => protocol::decode(&body).ok(),
            None => Some(Samples { earlier: Bytes::new(), last: body }),
        };
        Ok(samples.map(|samples| (node, samples)))
    }

    /// Waits until an honest validator has ended a long poll, whose answer is then worth a read.
    pub(crate) async fn await_poll(&self, poll: &Request, deadline: Instant) {
        let ask = |node| self.ask(node, poll, (Duration::ZERO, deadline));
        let (mut asked, mut ended) =
            (FuturesUnordered::from_iter(self.nodes().into_iter().map(ask)), Vec::new());
        while !self.include_honest(ended.iter().copied())
            && let Some(Ok(Some(answer))) =
                self.unless_closed(timeout_at(deadline, asked.next())).await
        {
            let Ok((body, link)) = answer else { continue };
            if !matches!(protocol::decode::<Result<Bytes, KvReadError>>(&body), Ok(Ok(_))) {
                // Nodes that cannot hold the poll must not make the caller spin.
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            ended.push(link.node);
        }
    }
}

impl Answers {
    /// Records the digests of one attempt, and returns the number of attempts so far.
    fn add(&mut self, earlier: &[u8], last: &[u8]) -> u32 {
        if self.digests.len() > DIGESTS_MAX {
            self.digests.clear();
        }
        (self.last, self.attempts) = (samples::digest(last), self.attempts.saturating_add(1));
        self.digests
            .extend(earlier.as_chunks().0.iter().take(samples::SAMPLES_MAX).chain([&self.last]));
        self.attempts
    }
}

/// Returns whether an error only describes its node, so that another one may serve the read.
fn is_of_node(error: &impl ReadFailure) -> bool {
    let kind = error.of_node().map(ReadError::kind);
    matches!(kind, Some(ErrorKind::Unavailable | ErrorKind::Closed | ErrorKind::Fault))
}
