//! Selects the active connection between two nodes, without sockets or clocks. A *hello* is the
//! first message on a connection. It names the sender's *incarnation*, which identifies one run of
//! its process, and the number of its latest dial, the *attempt*.
//!
//! Both nodes dial, so that either finds the other after a restart. Two connections may therefore
//! open concurrently. These rules make both ends select the same one:
//!
//! 1. If two processes run as the same peer, the second does not replace the connection of the
//!    first, which may still be running. The exception is a hello from the connection's own socket
//!    address: only one process can have that address, so the peer has restarted in place.
//! 2. Within an incarnation, a hello is accepted if the peer dialled after the active connection
//!    was established, because the peer must have lost that connection. An earlier hello is stale.
//! 3. If both nodes dial and there is no connection yet, the dial of the lower node id wins, and
//!    the other is refused as crossed. This priority begins when the dial sends its hello, and
//!    lasts for [`CROSSING`], in case that hello never arrives. A dial that is still in its
//!    handshake gives way: if it began while the peer was down, it retransmits only after a second.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_replicator::NodeId;

use crate::Limits;
use crate::hello::Hello;

/// How long the dial of the lower node id has priority.
pub(crate) const CROSSING: Duration = Duration::from_secs(2);

/// A node's record of its dials and connections to one peer.
#[derive(Debug)]
pub(crate) struct Contact {
    me: NodeId,
    peer: NodeId,
    /// The number of this node's last dial to the peer. All peers share one counter.
    attempt: u64,
    /// How often this node has dialled the peer.
    dials: u64,
    /// This node's dial in flight, if any.
    dialling: Option<Dial>,
    /// The active connection, if any.
    linked: Option<Linked>,
    /// The number of connections established so far.
    generation: u64,
    /// Set if the peer refused the last dial because it is connected to another process of this
    /// node.
    refused: Option<Refusal>,
}

/// Why a dial is refused when another process with the same node id already has the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The other process may have crashed, so its connection may still time out.
    Taken,
    /// The other process is known to be running: the node runs twice.
    Duplicate,
}

/// What QUIC or TCP reports about the active connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Active {
    /// The present remote address, which a NAT can change.
    pub(crate) from: SocketAddr,
    /// A number that grows whenever data arrives.
    pub(crate) arrived: u64,
}

/// The dial in flight.
#[derive(Clone, Copy, Debug)]
struct Dial {
    attempt: u64,
    /// When the dial sent its hello, or `None` during its handshake.
    hello_at: Option<Duration>,
}

/// The active connection.
#[derive(Clone, Copy, Debug)]
struct Linked {
    /// The number of this connection among all connections to the peer, from 1.
    generation: u64,
    /// Identifies the peer's process at the other end.
    incarnation: u64,
    /// The number of the peer's last dial when the connection was made.
    attempt: u64,
    /// When the connection was established.
    since: Duration,
    /// A second process of the peer that has dialled meanwhile, and was refused.
    rival: Option<Rival>,
}

/// A second process with the peer's node id, which dials while the first has the connection. Only
/// the most recent one is tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rival {
    incarnation: u64,
    /// The address from which the rival first dialled.
    pub(crate) from: SocketAddr,
    /// When the rival's first hello arrived.
    first: Duration,
    /// When the rival's latest hello arrived.
    pub(crate) last: Duration,
    /// [`Active::arrived`] at the rival's previous hello. If the counter grows, the connected
    /// process is alive. `None` at first, while data sent before a crash may still be in flight.
    arrived: Option<u64>,
    /// The answer that the rival gets, which says whether the connected process is known to run.
    pub(crate) refusal: Refusal,
}

impl Rival {
    /// Records that this rival, a second process with the peer's node id, has dialled and is
    /// refused. `active` describes the connection to the first process.
    ///
    /// The first process may have crashed, so the refusal starts as `Taken`. It changes to
    /// `Duplicate` once the first process has proved to be alive.
    fn refuse(&mut self, now: Duration, active: Active, limits: &Limits) {
        let waited = now.saturating_sub(self.first);
        // The connected process is alive if data still arrives from it, or if its connection has
        // outlasted the idle timeout. Two keep-alive intervals are added as a margin.
        let has_lasted = waited > limits.idle_timeout + 2 * limits.keep_alive;
        if has_lasted || self.arrived.is_some_and(|before| active.arrived > before) {
            self.refusal = Refusal::Duplicate;
        }
        // Remember the count of arrived data for the next call. Do so only after a short wait, so
        // that packets sent just before a crash do not count as a sign of life.
        if waited >= limits.keep_alive / 4 {
            self.arrived = Some(active.arrived);
        }
        self.last = now;
    }
}

/// The outcome of a hello on an incoming connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HelloOutcome {
    /// The connection becomes active with this generation, and replaces any previous one.
    Accept(u64),
    /// Both nodes dialled, and the local dial has priority.
    Crossed,
    /// The dial is no newer than the active connection. This is normal when two nodes dial each
    /// other at startup.
    Late,
    /// Another process of the peer has the active connection. The address is that process's.
    Taken(SocketAddr, Refusal),
}

impl Contact {
    pub(crate) fn new(me: NodeId, peer: NodeId) -> Self {
        Self {
            me,
            peer,
            attempt: 0,
            dials: 0,
            dialling: None,
            linked: None,
            generation: 0,
            refused: None,
        }
    }

    /// Returns the number of this node's last dial.
    pub(crate) fn attempt(&self) -> u64 {
        self.attempt
    }

    /// Returns how often this node has dialled the peer.
    pub(crate) fn dials(&self) -> u64 {
        self.dials
    }

    /// Returns the number of connections established so far.
    pub(crate) fn connections(&self) -> u64 {
        self.generation
    }

    /// Records the start of a dial. Returns `false` if a connection is already active.
    pub(crate) fn begin_dial(&mut self, attempt: u64) -> bool {
        let begins = self.linked.is_none();
        if begins {
            self.attempt = attempt;
            self.dials += 1;
            self.dialling = Some(Dial { attempt, hello_at: None });
        }
        begins
    }

    /// Records that a dial sends its hello. Returns `false` if another connection has won: the dial
    /// must then end without a hello, or the peer could select it.
    pub(crate) fn begin_hello(&mut self, now: Duration, attempt: u64) -> bool {
        let Some(dial) = self.dialling.as_mut().filter(|dial| dial.attempt == attempt) else {
            return false;
        };
        dial.hello_at = Some(now);
        true
    }

    /// Handles the hello that answers a local dial. Returns the connection's generation, or `None`
    /// if another connection won.
    pub(crate) fn answered(&mut self, now: Duration, attempt: u64, theirs: &Hello) -> Option<u64> {
        let current = self.dialling.is_some_and(|dial| dial.attempt == attempt);
        if !current || self.linked.is_some() {
            return None;
        }
        Some(self.link(now, theirs))
    }

    /// Records the end of a dial. `refusal` is set if the peer refused the dial because it is
    /// connected to another process of this node.
    pub(crate) fn end_dial(&mut self, attempt: u64, refusal: Option<Refusal>) {
        self.dialling = self.dialling.filter(|dial| dial.attempt != attempt);
        self.refused = refusal.filter(|_| !self.is_linked());
    }

    /// Decides whether an incoming connection from the address `from`, with the hello `theirs`,
    /// becomes the active one, and records it if so. `active` describes the present connection.
    pub(crate) fn greeted(
        &mut self,
        now: Duration,
        theirs: &Hello,
        from: SocketAddr,
        active: Option<Active>,
        limits: &Limits,
    ) -> HelloOutcome {
        let peer = self.peer;
        if let Some(linked) = &mut self.linked {
            // Another process of the peer dials. Refuse it, unless it has the connection's own
            // address, which means that the peer has restarted in place.
            if theirs.incarnation != linked.incarnation
                && let Some(active) = active.filter(|active| active.from != from)
            {
                let (incarnation, refusal) = (theirs.incarnation, Refusal::Taken);
                linked.rival.take_if(|rival| rival.incarnation != incarnation);
                let new =
                    Rival { incarnation, from, first: now, last: now, arrived: None, refusal };
                let rival = linked.rival.get_or_insert(new);
                rival.refuse(now, active, limits);
                return HelloOutcome::Taken(active.from, rival.refusal);
            }
            // The same process began this dial before the active connection existed, so it is
            // stale.
            if theirs.incarnation == linked.incarnation && theirs.attempt <= linked.attempt {
                return HelloOutcome::Late;
            }
        } else if let Some(Dial { hello_at: Some(since), .. }) = self.dialling
            && self.me < peer
            && now.saturating_sub(since) < CROSSING
        {
            // Both nodes dial at once, and this node's dial wins because its id is lower.
            return HelloOutcome::Crossed;
        }
        self.dialling = None;
        HelloOutcome::Accept(self.link(now, theirs))
    }

    /// Records the loss of the connection with this generation.
    pub(crate) fn lost(&mut self, generation: u64) {
        self.linked = self.linked.filter(|linked| linked.generation != generation);
    }

    /// Returns whether the connection with this generation is the active one.
    pub(crate) fn is_active(&self, generation: u64) -> bool {
        self.linked.is_some_and(|linked| linked.generation == generation)
    }

    /// Returns whether any connection is active.
    pub(crate) fn is_linked(&self) -> bool {
        self.linked.is_some()
    }

    /// Returns when the active connection was established.
    pub(crate) fn linked_since(&self) -> Option<Duration> {
        self.linked.map(|linked| linked.since)
    }

    /// Returns the refusal of the last dial, if the peer is connected to another process of this
    /// node.
    pub(crate) fn refused(&self) -> Option<Refusal> {
        self.refused
    }

    /// Returns the second process of the peer, if one has dialled during the active connection and
    /// was refused.
    pub(crate) fn rival(&self) -> Option<Rival> {
        self.linked?.rival
    }

    /// Records a new active connection to the sender of `theirs`, and returns its number.
    fn link(&mut self, now: Duration, theirs: &Hello) -> u64 {
        self.generation += 1;
        self.refused = None;
        self.linked = Some(Linked {
            generation: self.generation,
            incarnation: theirs.incarnation,
            attempt: theirs.attempt,
            since: now,
            rival: None,
        });
        self.generation
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use quorate_replicator::ClusterId;

    use super::*;
    use crate::hello::PROTOCOL;

    const NOW: Duration = Duration::from_secs(100);
    const HOME: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7410);
    const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7411);

    fn hello(from: u64, to: u64, incarnation: u64, attempt: u64) -> Hello {
        Hello {
            protocol: PROTOCOL,
            cluster: ClusterId::new([0; 16]),
            node: NodeId::new(from),
            incarnation,
            attempt,
            to: NodeId::new(to),
        }
    }

    fn contact(me: u64, peer: u64) -> Contact {
        Contact::new(NodeId::new(me), NodeId::new(peer))
    }

    fn greet(
        contact: &mut Contact,
        now: Duration,
        hello: &Hello,
        from: SocketAddr,
    ) -> HelloOutcome {
        let active = Active { from: HOME, arrived: 0 };
        contact.greeted(now, hello, from, Some(active), &Limits::default())
    }

    #[test]
    fn late_data_or_a_lasting_connection_shows_a_duplicate() {
        // The milliseconds of each hello, and how much data has arrived by then.
        for (hellos, expected) in [
            (&[(0, 1), (400, 2), (500, 3), (14_000, 3)][..], Refusal::Taken),
            (&[(0, 1), (500, 1), (600, 2), (700, 2)], Refusal::Duplicate),
            (&[(0, 1), (14_001, 1)], Refusal::Duplicate),
        ] {
            let mut one = contact(1, 2);
            assert_eq!(greet(&mut one, NOW, &hello(2, 1, 5, 1), HOME), HelloOutcome::Accept(1));
            let outcomes = Vec::from_iter(hellos.iter().map(|&(millis, arrived)| {
                let (now, active) =
                    (NOW + Duration::from_millis(millis), Active { from: HOME, arrived });
                one.greeted(now, &hello(2, 1, 6, 1), ELSEWHERE, Some(active), &Limits::default())
            }));
            assert_eq!(outcomes.last(), Some(&HelloOutcome::Taken(HOME, expected)), "{hellos:?}");
        }
    }

    #[test]
    fn lower_id_wins_when_dials_cross() {
        let (mut one, mut two) = (contact(1, 2), contact(2, 1));
        let (of_one, of_two) = (11, 22);
        assert!(one.begin_dial(of_one) && two.begin_dial(of_two));
        assert!(one.begin_hello(NOW, of_one) && two.begin_hello(NOW, of_two));
        assert_eq!(greet(&mut one, NOW, &hello(2, 1, 5, of_two), HOME), HelloOutcome::Crossed);
        assert_eq!(greet(&mut two, NOW, &hello(1, 2, 7, of_one), HOME), HelloOutcome::Accept(1));
        assert_eq!(one.answered(NOW, of_one, &hello(2, 1, 5, of_two)), Some(1));
        assert_eq!(two.answered(NOW, of_two, &hello(1, 2, 7, of_one)), None);
        // The hello of node 2 arrives late: it was sent before the connection was established.
        assert_eq!(greet(&mut one, NOW, &hello(2, 1, 5, of_two), HOME), HelloOutcome::Late);
        assert!(one.is_active(1) && two.is_active(1));
    }

    #[test]
    fn dial_in_its_handshake_gives_way_and_sends_no_hello() {
        let mut one = contact(1, 2);
        let attempt = 7;
        assert!(one.begin_dial(attempt));
        assert_eq!(greet(&mut one, NOW, &hello(2, 1, 5, 1), HOME), HelloOutcome::Accept(1));
        assert!(!one.begin_hello(NOW, attempt));
    }

    #[test]
    fn unanswered_hello_does_not_block_incoming_dial() {
        let mut one = contact(1, 2);
        let attempt = 7;
        assert!(one.begin_dial(attempt) && one.begin_hello(NOW, attempt));
        assert_eq!(
            greet(&mut one, NOW + CROSSING, &hello(2, 1, 5, 1), HOME),
            HelloOutcome::Accept(1)
        );
        assert_eq!(one.answered(NOW, attempt, &hello(2, 1, 5, 1)), None);
        assert!(!one.begin_dial(8));
    }

    #[test]
    fn a_peer_that_dials_again_has_lost_its_connection() {
        let mut one = contact(1, 2);
        assert_eq!(greet(&mut one, NOW, &hello(2, 1, 5, 1), HOME), HelloOutcome::Accept(1));
        assert_eq!(greet(&mut one, NOW, &hello(2, 1, 5, 2), HOME), HelloOutcome::Accept(2));
        assert!(!one.is_active(1) && one.is_active(2));
        // Losing the first connection does not affect the second.
        one.lost(1);
        assert!(one.is_active(2));
        one.lost(2);
        assert!(one.begin_dial(1));
    }

    #[test]
    fn other_process_gets_the_connection_only_in_place_or_after_its_end() {
        let mut one = contact(1, 2);
        assert_eq!(greet(&mut one, NOW, &hello(2, 1, 5, 9), HOME), HelloOutcome::Accept(1));
        for incarnation in [4, 6, u64::MAX] {
            let outcome = greet(&mut one, NOW, &hello(2, 1, incarnation, 1), ELSEWHERE);
            assert_eq!(outcome, HelloOutcome::Taken(HOME, Refusal::Taken));
        }
        // A clock that was set back does not delay a restart.
        assert_eq!(greet(&mut one, NOW, &hello(2, 1, 4, 1), HOME), HelloOutcome::Accept(2));
        assert_eq!(one.rival(), None);
        // The same process may return from another address.
        let outcome = greet(&mut one, NOW, &hello(2, 1, 4, 2), ELSEWHERE);
        assert_eq!(outcome, HelloOutcome::Accept(3));
        one.lost(3);
        assert_eq!(greet(&mut one, NOW, &hello(2, 1, 6, 1), HOME), HelloOutcome::Accept(4));
    }
}
