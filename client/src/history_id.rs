//! Asks a node for the id of its history.

use std::time::Duration;

use quorate_replicator::{HistoryId, ReadError};
use tokio::time::{Instant, timeout_at};

use crate::feed::Feed;
use crate::link::Link;
use crate::links::{Links, NoLink};
use crate::protocol::{Request, TIMEOUT_MAX};

/// Asks the connected node, and the next one after a failover.
pub(crate) async fn of_cluster(links: &Links, within: Duration) -> Result<HistoryId, ReadError> {
    let deadline = Instant::now() + within.min(TIMEOUT_MAX);
    loop {
        let link = links.current(deadline).await.map_err(|no_link| match no_link {
            NoLink::Closed => ReadError::Closed,
            NoLink::Unreachable(problem) => ReadError::Unreachable { problem },
        })?;
        match of_node(&link, deadline).await {
            Err(error)
                if (link.is_lost() || error == ReadError::Closed) && Instant::now() < deadline =>
            {
                links.leave(&link).await;
            }
            answer => return answer,
        }
    }
}

/// Asks on a separate lane, because a node that does not know the request ends its lane.
pub(crate) async fn of_node(link: &Link, deadline: Instant) -> Result<HistoryId, ReadError> {
    let failed = |problem: String| ReadError::Unreachable {
        problem: format!(
            "{} did not report the id of its history, which needs protocol version 6: {problem}",
            link.node
        ),
    };
    let ask = || async {
        let within = deadline.saturating_duration_since(Instant::now());
        let lane = link.lane().await.map_err(|error| failed(error.to_string()))?;
        let mut feed = Feed::open(lane, &Request::HistoryId { within }).await.map_err(failed)?;
        feed.next::<Result<HistoryId, ReadError>>().await.map_err(failed)?
    };
    let answer = timeout_at(deadline, link.history_id.get_or_try_init(ask)).await;
    answer.map_err(|_| ReadError::Timeout)?.copied()
}
