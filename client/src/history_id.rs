//! Asks a node for the id of its history.

use std::time::Duration;

use quorate_replicator::{HistoryId, ReadError};
use tokio::time::{Instant, timeout_at};

use crate::decoder::decode_all;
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

/// Asks one node for the id. The link caches the answer.
pub(crate) async fn of_node(link: &Link, deadline: Instant) -> Result<HistoryId, ReadError> {
    let ask = || async {
        let answer = link.calls.ask(&Request::HistoryId, deadline).await.ok();
        answer.and_then(|answer| decode_all(&answer).ok()).unwrap_or_else(|| {
            let problem = format!("{} did not report the id of its history", link.node);
            Err(ReadError::Unreachable { problem })
        })
    };
    let answer = timeout_at(deadline, link.history_id.get_or_try_init(ask)).await;
    answer.map_err(|_| ReadError::Timeout)?.copied()
}
