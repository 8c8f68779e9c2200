//! Asks the peers of a node with corrupt data whether each group has a quorum without it.
//!
//! ```text
//!   query:   "quorum?" | nonce, 16 bytes | founding u64, if it is known
//!   answer:  "quorum!" | nonce
//! ```
//!
//! A peer answers after a linearizable read of each group. The asking node runs no engine, so it is
//! no part of those quorums. Older programs drop the query as a packet of an unknown version.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_replicator::{
    BulkOffer, BulkSink, Channel, Clock, Consistency, Inbound, NodeId, PeerState, SessionId,
    Tolerance, Transport, TransportExt as _, planted,
};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::policy::includes_honest;
use super::voters::Powers;
use crate::threads::command::{Command, ForGroup};
use crate::threads::shared::Shared;
use crate::threads::waiters::Timed;

const QUERY: &[u8] = b"quorum?";
const ANSWER: &[u8] = b"quorum!";

/// The pause between two queries, and the timeout of the reads for one.
const INTERVAL: Duration = Duration::from_secs(2);

/// Repeats the query until enough peers have answered that one of them must be honest.
///
/// Without `powers`, each peer of the transport has the same power.
pub(super) async fn ask(
    transport: &dyn Transport,
    tolerance: Tolerance,
    powers: Option<Powers>,
    founding: Option<u64>,
) -> io::Result<()> {
    planted!(QuorumNotAwaited, return Ok(()));
    let (nonce, (answered, mut answers)) =
        (SessionId::random()?.bytes(), watch::channel(BTreeSet::new()));
    let founding = founding.into_iter().flat_map(u64::to_le_bytes);
    let query: Bytes = QUERY.iter().copied().chain(nonce).chain(founding).collect();
    let asker = Arc::new(Asker { answer: [ANSWER, &nonce].concat(), answered });
    transport.receive(Arc::clone(&asker) as _);
    loop {
        let equal = Vec::from_iter(transport.peers().into_iter().map(|(peer, _)| (peer, 1)));
        let is_enough = |answered: &BTreeSet<_>| match tolerance {
            Tolerance::Crashes => !answered.is_empty(),
            _ => includes_honest(powers.as_ref().unwrap_or(&equal), true, |it| {
                answered.contains(&it)
            }),
        };
        transport.broadcast(Channel::Requests, &query);
        if timeout(INTERVAL, answers.wait_for(is_enough)).await.is_ok_and(|it| it.is_ok()) {
            return Ok(());
        }
    }
}

#[derive(Debug)]
struct Asker {
    answer: Vec<u8>,
    answered: watch::Sender<BTreeSet<NodeId>>,
}

#[async_trait]
impl Inbound for Asker {
    async fn message(&self, from: NodeId, _: Channel, message: Bytes) {
        self.answered.send_if_modified(|peers| message == self.answer && peers.insert(from));
    }

    fn peer(&self, _: NodeId, _: PeerState) {}

    fn bulk(&self, _: NodeId, _: BulkOffer) -> Result<Box<dyn BulkSink>, String> {
        Err("the data of this node is corrupt".into())
    }
}

/// The part of a running node that answers.
#[derive(Debug)]
pub(crate) struct Answerer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Weak, because the transport owns this.
    pub(crate) transport: Weak<dyn Transport>,
}

impl Answerer {
    /// Returns `None` unless `message` is the query of a member, and each group has a quorum.
    pub(crate) async fn answer(
        &self,
        from: NodeId,
        message: &[u8],
        runtime: &Handle,
    ) -> Option<()> {
        let (nonce, founding) = message.strip_prefix(QUERY)?.split_first_chunk::<16>()?;
        let (began, groups) = (self.clock.now(), self.shared.status_cache().groups().len());
        let read = |group| {
            let (sender, passed) = oneshot::channel();
            let read = ForGroup::Read(
                Consistency::Linearizable,
                began + INTERVAL,
                Timed { sender, began },
            );
            self.shared.inbox.report(Command::Group(group, read));
            passed
        };
        for passed in Vec::from_iter((0..groups).map(read)) {
            passed.await.ok()?.ok()?;
        }
        let first = self.shared.status_cache().group(0)?;
        let is_same = founding.is_empty() || first.membership.founding?.to_le_bytes() == founding;
        (is_same && first.members.iter().chain(&first.learners).any(|it| *it == from))
            .then_some(())?;
        let _context = runtime.enter();
        self.transport
            .upgrade()?
            .send(from, Channel::Requests, [ANSWER, nonce].concat().into())
            .ok()
    }
}
