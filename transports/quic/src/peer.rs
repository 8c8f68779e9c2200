//! The local state for one peer.
//!
//! The peer's *contact* is the I/O-free state that decides which connection to it is the active
//! one. A *generation* is the number of a connection among all connections to this peer.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use quorate_replicator::{Channel, NodeId, PeerState};
use tokio::sync::{Notify, Semaphore, watch};

use crate::Limits;
use crate::contact::{Active, Contact};
use crate::hint_limit::HintLimit;
use crate::protocol::{CloseCode, Connection};
use crate::queue::Queue;
use crate::status::PeerStatus;

/// A node that this node may exchange messages with.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    queues: [Queue; Channel::ALL.len()],
    /// The connection state, which other tasks watch.
    connection_state: watch::Sender<ConnectionState>,
    /// Signals that the connection has ended.
    pub(crate) lost: Notify,
    /// Signals that the peer's addresses have changed.
    pub(crate) moved: Notify,
    /// Held while a connection is served, so that the next one begins after the last has ended.
    pub(crate) serving: tokio::sync::Mutex<()>,
    /// One permit per incoming bulk transfer. A permit is held until the sink finishes, which can
    /// outlast the stream.
    pub(crate) sinks: Arc<Semaphore>,
    // Locked briefly, never across an await.
    state: Mutex<PeerLinks>,
}

#[derive(Debug)]
struct PeerLinks {
    /// The candidate addresses; never empty.
    addresses: Vec<String>,
    /// The number of failed dials. Each failure selects the next address, so a reconnect starts
    /// with the address that worked last.
    failed: usize,
    contact: Contact,
    hint_limit: HintLimit,
    /// The active connection.
    connection: Option<Arc<dyn Connection>>,
}

/// The state of the connection to a peer.
#[derive(Clone, Debug)]
pub(crate) enum ConnectionState {
    /// Not connected, with the reason if known.
    Connecting(Option<String>),
    /// Connected.
    Connected(Arc<Link>),
    /// The node is no longer a peer.
    Removed,
}

/// A connection that has completed the hello exchange.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) connection: Arc<dyn Connection>,
    /// The sequence number among the connections to this peer.
    pub(crate) generation: u64,
    /// The peer's incarnation.
    pub(crate) incarnation: u64,
    /// When the TLS certificate that the peer presented expires.
    pub(crate) not_after: SystemTime,
}

impl Peer {
    pub(crate) fn new(me: NodeId, id: NodeId, addresses: Vec<String>, limits: &Limits) -> Self {
        let contact = Contact::new(me, id);
        Self {
            id,
            queues: Channel::ALL.map(|_| Queue::new(limits)),
            connection_state: watch::Sender::new(ConnectionState::Connecting(None)),
            lost: Notify::new(),
            moved: Notify::new(),
            serving: tokio::sync::Mutex::default(),
            sinks: Arc::new(Semaphore::new(limits.bulk_transfers_max as usize)),
            state: Mutex::new(PeerLinks {
                addresses,
                failed: 0,
                contact,
                hint_limit: HintLimit::default(),
                connection: None,
            }),
        }
    }

    pub(crate) fn queue(&self, channel: Channel) -> &Queue {
        &self.queues[channel as usize]
    }

    pub(crate) fn queues(&self) -> impl Iterator<Item = &Queue> {
        self.queues.iter()
    }

    pub(crate) fn first_address(&self) -> String {
        self.state.lock().addresses[0].clone()
    }

    /// Returns the address to dial next.
    pub(crate) fn address(&self) -> String {
        self.next_address().0
    }

    /// Returns the address to dial next, and how many dials to it have failed.
    pub(crate) fn next_address(&self) -> (String, usize) {
        let state = self.state.lock();
        let count = state.addresses.len();
        (state.addresses[state.failed % count].clone(), state.failed / count)
    }

    /// Replaces the candidate addresses.
    pub(crate) fn set_addresses(&self, addresses: Vec<String>) {
        let before = std::mem::replace(&mut self.state.lock().addresses, addresses.clone());
        if before != addresses {
            self.moved.notify_one();
        }
    }

    pub(crate) fn connection_state(&self) -> watch::Receiver<ConnectionState> {
        self.connection_state.subscribe()
    }

    pub(crate) fn is_removed(&self) -> bool {
        matches!(*self.connection_state.borrow(), ConnectionState::Removed)
    }

    pub(crate) fn peer_state(&self) -> PeerState {
        match &*self.connection_state.borrow() {
            ConnectionState::Connected(_) => PeerState::Connected,
            ConnectionState::Connecting(reason) => PeerState::Connecting { reason: reason.clone() },
            ConnectionState::Removed => {
                PeerState::Connecting { reason: Some(format!("{} is no longer a peer", self.id)) }
            }
        }
    }

    /// Marks the peer as permanently removed, and closes its connection.
    pub(crate) fn remove(&self, reason: &str) {
        let connection = {
            let mut state = self.state.lock();
            // Every state change holds the lock, so a concurrent task cannot overwrite `Removed`.
            self.connection_state.send_replace(ConnectionState::Removed);
            state.connection.take()
        };
        if let Some(connection) = connection {
            connection.close(CloseCode::NotAPeer, reason);
        }
        self.lost.notify_one();
        self.moved.notify_one();
    }

    /// Runs a closure on the peer's [`Contact`] under the lock.
    pub(crate) fn contact<T>(&self, ask: impl FnOnce(&mut Contact) -> T) -> T {
        ask(&mut self.state.lock().contact)
    }

    pub(crate) fn hint_limit<T>(&self, ask: impl FnOnce(&mut HintLimit) -> T) -> T {
        ask(&mut self.state.lock().hint_limit)
    }

    /// Lets `ask` decide whether `connection` becomes the active one, and returns its result. The
    /// decision and the switch happen under one lock.
    ///
    /// `ask` gets the [`contact`](Self::contact) and the state of the current connection. `number`
    /// extracts the new generation from its result, or `None` if `connection` was refused. If it
    /// was accepted, the previous connection is closed.
    pub(crate) fn link<T>(
        &self,
        connection: &Arc<dyn Connection>,
        ask: impl FnOnce(&mut Contact, Option<Active>) -> T,
        number: impl FnOnce(&T) -> Option<u64>,
    ) -> T {
        let (answer, before) = {
            let mut state = self.state.lock();
            let active = state.connection.as_ref();
            let active =
                active.map(|it| Active { from: it.remote_address(), arrived: it.arrived() });
            let answer = ask(&mut state.contact, active);
            let linked = number(&answer).is_some();
            let before =
                if linked { state.connection.replace(Arc::clone(connection)) } else { None };
            (answer, before)
        };
        if let Some(before) = before {
            before.close(CloseCode::Superseded, "a newer connection has taken over");
        }
        answer
    }

    /// Marks the peer as connected. Returns `false` if `link` was replaced or the peer was removed.
    pub(crate) fn connected(&self, link: &Arc<Link>) -> bool {
        let state = self.state.lock();
        let is_active = state.contact.is_active(link.generation) && !self.is_removed();
        if is_active {
            self.connection_state.send_replace(ConnectionState::Connected(Arc::clone(link)));
        }
        is_active
    }

    /// Closes the active connection if it was established at `since` or later.
    pub(crate) fn close_if_newer(&self, since: Duration, code: CloseCode, reason: &str) {
        let connection = {
            let state = self.state.lock();
            state.connection.clone().filter(|_| state.contact.linked_since() >= Some(since))
        };
        if let Some(connection) = connection {
            connection.close(code, reason);
        }
    }

    /// Records a failed dial, and selects the next address.
    pub(crate) fn failed(&self, reason: String) {
        {
            let mut state = self.state.lock();
            state.failed = state.failed.wrapping_add(1);
        }
        self.refused(reason);
    }

    /// Publishes `reason` as why the peer is not connected, and discards the backlog of messages
    /// for it. Unlike `failed`, this keeps the address for the next dial.
    pub(crate) fn refused(&self, reason: String) {
        let state = self.state.lock();
        // Do not overwrite the state of a connection that was established in the meantime.
        if !state.contact.is_linked() && !self.is_removed() {
            self.queues.iter().for_each(Queue::expire);
            self.connection_state.send_replace(ConnectionState::Connecting(Some(reason)));
        }
    }

    /// Records the end of the connection with this generation.
    pub(crate) fn lost(&self, generation: u64, reason: String) {
        {
            let mut state = self.state.lock();
            if state.contact.is_active(generation) {
                state.connection = None;
                state.contact.lost(generation);
                if !self.is_removed() {
                    self.connection_state.send_replace(ConnectionState::Connecting(Some(reason)));
                }
            }
        }
        self.lost.notify_one();
    }

    pub(crate) fn status(&self, is_duplicate: bool) -> PeerStatus {
        let link = match &*self.connection_state.borrow() {
            ConnectionState::Connected(link) => Some(Arc::clone(link)),
            ConnectionState::Connecting(_) | ConnectionState::Removed => None,
        };
        let counters = self.queues.iter().map(Queue::counters);
        let (sent, lost) =
            counters.fold((0, 0), |(sent, lost), more| (sent + more.0, lost + more.1));
        let (dials, connections, is_taken) = self.contact(|contact| {
            (contact.dials(), contact.connections(), is_duplicate || contact.refused().is_some())
        });
        PeerStatus {
            node: self.id,
            address: self.address(),
            state: self.peer_state(),
            is_taken,
            incarnation: link.as_ref().map(|link| link.incarnation),
            certificate_not_after: link.as_ref().map(|link| link.not_after),
            round_trip: link.as_ref().map(|link| link.connection.rtt()),
            dials,
            connections,
            sent,
            lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_replicator::SendError;

    use super::*;

    #[test]
    fn failed_dial_drops_the_backlog() {
        let limits = Limits { backlog_bytes_max: 100, ..Limits::default() };
        let peer = Peer::new(NodeId::new(1), NodeId::new(2), vec!["b:1".into()], &limits);
        let queue = peer.queue(Channel::Control);
        let message = Bytes::from(vec![0; 60]);
        assert_eq!(queue.push(message.clone()), Ok(()));
        assert_eq!(queue.push(message.clone()), Err(SendError::QueueFull));
        peer.failed("no response".into());
        assert_eq!(queue.push(message.clone()), Ok(()), "new messages replace the stale backlog");
        assert_eq!(peer.status(false).lost, 1);
        // A previous connection may still be closing. It counts its own lost messages.
        queue.open();
        peer.failed("no response".into());
        assert_eq!(peer.status(false).lost, 1);
    }
}
