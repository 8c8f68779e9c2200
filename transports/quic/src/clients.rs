//! A node's clients: their handler, and the table of their connections.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::SystemTime;

use async_trait::async_trait;
use quorate_replicator::NodeId;

use crate::admission::oldest_of_largest_holder;
use crate::lane::{Carrier, Lane};
use crate::protocol::CloseCode;
use crate::status::ClientStatus;
use crate::subject::ClientName;

/// The handler for a node's clients.
#[async_trait]
pub trait Clients: fmt::Debug + Send + Sync + 'static {
    /// Serves one lane until it ends. `client` is the name in the TLS certificate.
    ///
    /// A client may have several connections, each with several lanes. All are served concurrently.
    ///
    /// Reading from the lane lets the client send more. A handler that stops reading blocks the
    /// client, so buffered data stays within the limits.
    ///
    /// # Cancel safety
    ///
    /// The future is dropped when the connection ends, or the node closes.
    async fn serve(&self, client: &ClientName, lane: Lane);
}

/// The error for a new client when the node has reached `limits.clients_max`.
#[derive(Debug, thiserror::Error)]
#[error("{node} serves {max} clients already (limits.clients_max); dial another node")]
pub(crate) struct ClientsFull {
    node: NodeId,
    max: usize,
}

/// The clients that are connected.
#[derive(Debug, Default)]
pub(crate) struct ConnectedClients {
    last_number: u64,
    present: BTreeMap<u64, Arc<ConnectedClient>>,
}

impl ConnectedClients {
    /// Ensures that `node` can serve another connection of client `name`, or returns the reason to
    /// refuse it. At the limit `max`, this may evict a connection of the client that has the most.
    pub(crate) fn make_room(
        &mut self,
        node: NodeId,
        name: &str,
        max: usize,
    ) -> Result<(), ClientsFull> {
        if self.present.len() < max {
            return Ok(());
        }
        let held =
            self.present.iter().map(|(number, connected)| (*number, connected.name.as_str()));
        // Evict only from a client that has at least two connections more than the newcomer.
        let displaced = oldest_of_largest_holder(held, name)
            .and_then(|number| self.present.remove(&number))
            .ok_or(ClientsFull { node, max })?;
        let reason = format!(
            "client {} has most of the {max} connections that {node} serves (limits.clients_max), \
             so this one is closed to admit another client",
            displaced.name
        );
        displaced.carrier.end(CloseCode::Full, &reason);
        Ok(())
    }

    /// Adds a connection, and returns the number by which to remove it.
    pub(crate) fn insert(&mut self, connected: Arc<ConnectedClient>) -> u64 {
        self.last_number += 1;
        self.present.insert(self.last_number, connected);
        self.last_number
    }

    pub(crate) fn remove(&mut self, number: u64) {
        self.present.remove(&number);
    }

    pub(crate) fn status(&self) -> Vec<ClientStatus> {
        self.present.values().map(|connected| connected.status()).collect()
    }

    /// Closes the connections of revoked clients at once, before they can get another answer.
    pub(crate) fn close_distrusted(&self, identity: &crate::Identity) {
        for carrier in self.present.values().map(|connected| &connected.carrier) {
            if let Err(reason) = identity.trusts_chain_for(&carrier.connection.certificates()) {
                carrier.end(CloseCode::Distrusted, &reason.to_string());
            }
        }
    }

    /// Closes all client connections with this reason.
    pub(crate) fn close_all(&self, reason: &str) {
        self.present
            .values()
            .for_each(|connected| connected.carrier.end(CloseCode::Closed, reason));
    }
}

/// A client that is connected.
#[derive(Debug)]
pub(crate) struct ConnectedClient {
    pub(crate) name: ClientName,
    pub(crate) carrier: Arc<Carrier>,
    pub(crate) not_after: SystemTime,
    pub(crate) lanes: AtomicUsize,
}

impl ConnectedClient {
    fn status(&self) -> ClientStatus {
        let connection = &self.carrier.connection;
        ClientStatus {
            name: self.name.clone(),
            address: connection.remote_address(),
            lanes: self.lanes.load(Ordering::Relaxed),
            certificate_not_after: self.not_after,
            round_trip: connection.rtt(),
        }
    }
}
