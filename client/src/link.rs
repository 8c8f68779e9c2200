//! A link: the client's connection to one node.
//!
//! A link has several *lanes*, which are long-lived streams. On one lane the node sends *notices*:
//! its status, its events and the members' addresses. The others carry calls.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{Capabilities, Event, GroupId, HistoryId, NodeId, Status, Timeline};
use quorate_transport_quic::{ClientLink, Lane, LaneError};
use tokio::sync::{OnceCell, broadcast, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::call::Calls;
use crate::decoder::decode_all;
use crate::feed::Feed;
use crate::link_error::LinkError;
use crate::protocol::{Notice, Request, TIMEOUT_MAX};
use crate::transport::Network;

/// The node versions that this client refuses, because they do not know requests that it sends.
const RELEASES_TOO_OLD: [&str; 5] = ["0.1.0", "0.1.1", "0.1.2", "0.1.3", "0.1.4"];

/// Caches the name and the capabilities of the driver, as the first node has reported them. Later
/// links reuse them instead of asking again.
pub(crate) type Stated = OnceLock<(String, Option<Capabilities>)>;

/// Lanes reserved for calls, pages and notices. The rest are available for subscriptions.
pub(crate) const RESERVED_LANES: usize = 3;

/// A connection to a node.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) node: NodeId,
    /// The address that was dialled.
    pub(crate) address: String,
    /// Calls with short answers.
    pub(crate) calls: Calls,
    /// Calls with long answers, kept apart so that they do not delay short ones.
    pub(crate) pages: Calls,
    pub(crate) has_custom_machine: bool,
    /// The id of the node's history, once it has reported it.
    pub(crate) history_id: OnceCell<HistoryId>,
    connection: ClientLink,
    status: watch::Receiver<Status>,
    members: watch::Receiver<BTreeMap<NodeId, String>>,
    /// Set to the reason when a task of the link ends.
    lost: watch::Receiver<Option<String>>,
}

impl Link {
    /// Connects to `address`, which must belong to `expected`, if any. Forwards the node's events
    /// to `events`.
    ///
    /// Returns once the node has sent its status. `stated` caches the driver's name and
    /// capabilities (such as the faults that it tolerates) for all links of the client.
    ///
    /// # Errors
    ///
    /// The connection fails, or another node answers.
    pub(crate) async fn open(
        network: &Network,
        expected: Option<NodeId>,
        address: &str,
        events: broadcast::Sender<Event>,
        stated: &Stated,
    ) -> Result<Arc<Self>, LinkError> {
        let link = network.connect(address).await.map_err(|cause| match expected {
            Some(node) => LinkError::Connect { node, cause },
            None => LinkError::ConnectToSeed(cause),
        })?;
        let node = link.node();
        if let Some(expected) = expected.filter(|expected| *expected != node) {
            link.close();
            return Err(LinkError::OtherNode { expected, address: address.into(), found: node });
        }
        let (learned, members) = watch::channel(BTreeMap::new());
        let learn =
            move |members: Vec<_>| drop(learned.send_replace(members.into_iter().collect()));
        let mut tasks = JoinSet::new();
        let lane = async || link.open_lane().await.map_err(|cause| LinkError::Lane { node, cause });
        let calls = Calls::start(lane().await?, &mut tasks);
        // Large answers get a lane of their own, so that they do not delay small ones.
        let pages = Calls::start(lane().await?, &mut tasks);
        let mut notices = Feed::open(lane().await?, &Request::Watch).await?;
        // Request the capabilities before the first status arrives, which saves a round trip.
        let early = match stated.get() {
            None if let Ok(lane) = link.open_lane().await => {
                Feed::open(lane, &Request::Capabilities).await.ok()
            }
            _ => None,
        };
        // Read notices up to the first status. The timeline, which identifies the history of the
        // data since the last restore, comes separately and is merged into each status.
        let (mut timeline, mut has_custom_machine) = (None, false);
        let mut status = loop {
            match notices.next().await? {
                Notice::Status(status) => break in_timeline(*status, timeline),
                Notice::Timeline(reported) => timeline = Some(reported),
                Notice::CustomMachine => has_custom_machine = true,
                Notice::Addresses(members) => learn(members),
                Notice::Event(_) => {}
            }
        };
        if RELEASES_TOO_OLD.contains(&&*status.version) {
            link.close();
            return Err(LinkError::TooOld { node, version: status.version });
        }
        // Use the cached capabilities, unless this node runs another driver.
        let capabilities = match stated.get() {
            Some((driver, known)) if *driver == status.driver => *known,
            _ => {
                let answer = capabilities(early, &calls, node).await?;
                stated.get_or_init(|| (status.driver.clone(), answer));
                answer
            }
        };
        status.capabilities = capabilities;
        let (updates, status) = watch::channel(status);
        // Keep the status and the addresses current, and forward the events.
        tasks.spawn(async move {
            loop {
                match notices.next().await {
                    Ok(Notice::Status(mut status)) => {
                        status.capabilities = capabilities;
                        updates.send_replace(in_timeline(*status, timeline));
                    }
                    Ok(Notice::Timeline(reported)) => timeline = Some(reported),
                    Ok(Notice::CustomMachine) => {}
                    Ok(Notice::Addresses(members)) => learn(members),
                    Ok(Notice::Event(event)) => {
                        // Fails only if there is no listener.
                        let _ = events.send(event);
                    }
                    Err(error) => break error.to_string(),
                }
            }
        });
        // The link is lost when its connection or any of its tasks ends. Then stop the rest, and
        // publish the reason in `lost`.
        let (ended, lost) = watch::channel(None);
        let connection = link.clone();
        tokio::spawn(async move {
            let reason = tokio::select! {
                reason = connection.closed() => reason,
                Some(reason) = tasks.join_next() => {
                    reason.unwrap_or_else(|error| error.to_string())
                }
                // The link was dropped.
                () = ended.closed() => "the connection is no longer used".into(),
            };
            connection.close();
            tasks.shutdown().await;
            ended.send_replace(Some(reason));
        });
        Ok(Arc::new(Self {
            node,
            address: address.into(),
            members,
            calls,
            pages,
            has_custom_machine,
            history_id: OnceCell::new(),
            connection: link,
            status,
            lost,
        }))
    }

    /// Returns the node's status, with the protocol versions, member data and problems if it
    /// reports them `within` the time.
    pub(crate) async fn into_full_status(self: Arc<Self>, within: Duration) -> Status {
        let mut status = self.status();
        let deadline = Instant::now() + within.min(TIMEOUT_MAX);
        if let Ok(answer) = self.calls.ask(&Request::ProtocolVersions, deadline).await
            && let Ok(versions) = decode_all::<Vec<Option<u8>>>(&answer)
        {
            for (group, version) in status.groups.iter_mut().zip(versions) {
                group.protocol = version;
            }
        }
        if let Ok(answer) = self.calls.ask(&Request::MemberData, deadline).await
            && let Ok(data) = decode_all::<Vec<Vec<(NodeId, Bytes)>>>(&answer)
        {
            for (group, data) in status.groups.iter_mut().zip(data) {
                group.member_data = data.into_iter().collect();
            }
        }
        if let Ok(answer) = self.calls.ask(&Request::Problems, deadline).await {
            status.problems = decode_all(&answer).unwrap_or_default();
        }
        if let Ok(answer) = self.calls.ask(&Request::HasOperators, deadline).await {
            status.has_operators = decode_all(&answer).ok();
        }
        status
    }

    pub(crate) const fn lane_for(&self, request: &Request) -> &Calls {
        if request.is_long() { &self.pages } else { &self.calls }
    }

    /// Returns the node's last reported status.
    pub(crate) fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Returns the leader that the node has last reported for `group`.
    pub(crate) fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.status.borrow().groups.get(group.number() as usize)?.leader
    }

    /// Returns the members whose addresses the node has reported. The node sends a status after
    /// each change of this list.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, String> {
        self.members.borrow().clone()
    }

    /// Returns a receiver for the node's status updates.
    pub(crate) fn watch(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Waits until the link is lost, and returns the reason.
    pub(crate) async fn lost(&self) -> String {
        let mut lost = self.lost.clone();
        match lost.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => "the client is closed".into(),
        }
    }

    /// Returns whether the link is lost, even if its tasks have not noticed yet.
    pub(crate) fn is_lost(&self) -> bool {
        self.connection.is_closed() || self.lost.borrow().is_some()
    }

    /// Closes the link, which fails its pending calls.
    pub(crate) fn close(&self) {
        self.connection.close();
    }

    /// Opens a lane for a subscription.
    pub(crate) async fn lane(&self) -> Result<Lane, LaneError> {
        self.connection.open_lane().await
    }
}

/// Returns the capabilities of the node's driver, and asks for them unless the `early` request is
/// answered. The caller of `open` limits the wait.
async fn capabilities(
    early: Option<Feed>,
    calls: &Calls,
    node: NodeId,
) -> Result<Option<Capabilities>, LinkError> {
    if let Some(mut early) = early
        && let Ok(stated) = early.next().await
    {
        return Ok(stated);
    }
    let answer = calls.ask(&Request::Capabilities, Instant::now() + TIMEOUT_MAX).await;
    let stated = answer.ok().and_then(|answer| decode_all(&answer).ok());
    stated.ok_or(LinkError::NoCapabilities { node })
}

/// Sets the timeline of every group in `status`. The node sends it in a separate notice.
fn in_timeline(mut status: Status, timeline: Option<Timeline>) -> Status {
    status.groups.iter_mut().for_each(|group| group.timeline = timeline.unwrap_or_default());
    status
}
