//! `GET /healthz` and `GET /readyz`, for orchestrators and load balancers.
//!
//! Both are public. They therefore omit the cause of a fault, which can quote paths or user data.

use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use quorate::error::ReadError;
use quorate::status::GroupMetrics;
use quorate::{Consistency, Health, ShardKey};

use crate::server::served::AnyNode;
use crate::server::state::ServerState;

/// How long a quorum may take to confirm readiness. Kubernetes waits one second by default.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(800);

const FAULTED: &str = "stopped by a fault; the log of the node names the cause";

/// Why a liveness or readiness probe fails. The message is the body of the response.
#[derive(Debug, thiserror::Error)]
enum Unavailable {
    /// A fatal error has stopped the node.
    #[error("{FAULTED}")]
    Faulted,
    /// A fatal error has stopped one consensus group on this node.
    #[error("g{group} is {FAULTED}")]
    GroupFaulted { group: usize },
    /// The node is not ready, as its health describes. Never holds [`Health::Faulted`], because a
    /// public probe must not reveal a fault's cause.
    #[error("{0}")]
    Health(Health),
    #[error("waiting: no quorum confirmed a read on this node within {QUORUM_TIMEOUT:?}")]
    NoQuorum,
    /// The probe's test read has failed. Never holds [`ReadError::Faulted`], because a public probe
    /// must not reveal a fault's cause.
    #[error(transparent)]
    Read(ReadError),
}

pub(crate) fn routes() -> Router<ServerState> {
    Router::new().route("/healthz", get(liveness)).route("/readyz", get(readiness))
}

/// Fails only if a restart is the remedy. Restarting nodes that lack a quorum would not help.
async fn liveness(State(state): State<ServerState>) -> (StatusCode, String) {
    answer(match state.node().backend().health() {
        Health::Faulted { .. } => Err(Unavailable::Faulted),
        closed @ Health::Closed => Err(Unavailable::Health(closed)),
        _ => Ok("alive"),
    })
}

async fn readiness(State(state): State<ServerState>) -> (StatusCode, String) {
    answer(check_ready(state.node()).await.map(|()| "ready"))
}

async fn check_ready(node: &AnyNode) -> Result<(), Unavailable> {
    check_health(node)?;
    // A node that was just cut off still believes in its leader. The groups share their members and
    // connections, so one barrier is enough, and lets the other idle groups sleep.
    let shard = ShardKey::new("quorate", "ready").expect("both names are valid");
    let barrier = node.backend().read_barrier(&shard, Consistency::Linearizable, QUORUM_TIMEOUT);
    let Err(error) = barrier.await else { return Ok(()) };
    // The node may have learned the reason meanwhile.
    check_health(node)?;
    Err(match error {
        ReadError::Timeout => Unavailable::NoQuorum,
        ReadError::Faulted { .. } => Unavailable::Faulted,
        error => Unavailable::Read(error),
    })
}

fn check_health(node: &AnyNode) -> Result<(), Unavailable> {
    match node.life_cycle().health(node.backend().health()) {
        Health::Ready => Ok(()),
        health => Err(public_reason(&health, &node.metrics().groups)),
    }
}

/// Says why a node is not ready, without the cause of a fault.
fn public_reason(health: &Health, groups: &[GroupMetrics]) -> Unavailable {
    match (health, groups.iter().position(|group| group.is_faulted)) {
        (Health::Faulted { .. }, _) => Unavailable::Faulted,
        (_, Some(group)) => Unavailable::GroupFaulted { group },
        (_, None) => Unavailable::Health(health.clone()),
    }
}

fn answer(outcome: Result<&str, Unavailable>) -> (StatusCode, String) {
    match outcome {
        Ok(state) => (StatusCode::OK, format!("{state}\n")),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_of_a_fault_stays_private() {
        let mut groups = [GroupMetrics::default(), GroupMetrics::default()];
        let waiting = Health::Waiting { reason: "details".into() };
        assert_eq!(public_reason(&waiting, &groups).to_string(), "waiting: details");
        assert_eq!(
            public_reason(&Health::Faulted { cause: "details".into() }, &groups).to_string(),
            FAULTED
        );
        groups[1].is_faulted = true;
        assert_eq!(public_reason(&waiting, &groups).to_string(), format!("g1 is {FAULTED}"));
    }
}
