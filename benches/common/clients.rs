//! Clients in a closed loop: each waits for the answer to its call before it makes the next one.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{
    Backend, Consistency, Decision, Frame, FrameId, ProposeError, Session, SessionId, ShardKey,
    Signer,
};
use tokio::task::JoinSet;

use super::contest::{Load, Running};
use super::machine::{Machine, Payloads};

/// The timeout for each call.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The kind of call that clients make.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Call {
    /// `propose`.
    One,
    /// `propose_many` with this many frames.
    Many(usize),
    /// `Session::propose_all` with this many payloads.
    All(usize),
    /// `read_barrier`, linearizable.
    Read,
}

impl Call {
    /// Returns the number of frames or reads per call.
    pub(crate) const fn count(self) -> usize {
        match self {
            Self::One | Self::Read => 1,
            Self::Many(frames) | Self::All(frames) => frames,
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One => write!(f, "propose"),
            Self::Many(frames) => write!(f, "propose_many frames={frames}"),
            Self::All(frames) => write!(f, "propose_all frames={frames}"),
            Self::Read => write!(f, "read"),
        }
    }
}

/// A set of clients, each running as its own task.
#[derive(Debug)]
pub(crate) struct Clients(Vec<Client>);

#[derive(Debug)]
struct Client {
    backend: Arc<dyn Backend>,
    shard: ShardKey,
    session: SessionId,
    signer: Option<Signer>,
    serial: u64,
    payloads: Payloads,
    call: Call,
}

impl Clients {
    /// Opens `count` clients with their sessions, assigned to `targets` round-robin.
    pub(crate) async fn open(
        targets: &[(Arc<dyn Backend>, ShardKey)],
        machine: Machine,
        count: usize,
        call: Call,
    ) -> Self {
        let mut opening = JoinSet::new();
        for (client, (backend, shard)) in (0..).zip(targets.iter().cycle().take(count).cloned()) {
            opening.spawn(async move {
                let signer = backend.signer().expect("the system has a random source");
                let session = match &signer {
                    Some(signer) => signer.session(),
                    None => SessionId::random().expect("the system has a random source"),
                };
                if !matches!(call, Call::Read) {
                    let open = match &signer {
                        Some(signer) => signer
                            .open_session(&shard, &backend.status())
                            .expect("the system has a random source"),
                        None => Frame::open_session(session, shard.clone()),
                    };
                    accepted(backend.propose(open, CALL_TIMEOUT).await);
                }
                let payloads = Payloads::new(machine, client);
                Client { backend, shard, session, signer, serial: 1, payloads, call }
            });
        }
        Self(opening.join_all().await)
    }

    /// Closes the sessions, so that they do not affect the next benchmark of the cluster.
    pub(crate) async fn close_sessions(self) {
        let mut closing = JoinSet::new();
        for client in self.0 {
            let mut close = Frame::close_session(client.session, client.shard.clone());
            client.sign(std::slice::from_mut(&mut close));
            let backend = client.backend;
            closing.spawn(async move { accepted(backend.propose(close, CALL_TIMEOUT).await) });
        }
        closing.join_all().await;
    }
}

impl Load for Clients {
    fn run(&mut self, rounds: u64) -> Running<'_> {
        Box::pin(async move {
            let mut running = JoinSet::new();
            for mut client in self.0.drain(..) {
                running.spawn(async move {
                    for _ in 0..rounds {
                        client.call().await;
                    }
                    client
                });
            }
            self.0 = running.join_all().await;
        })
    }
}

impl Client {
    async fn call(&mut self) {
        // Everything before this call was answered.
        let settled = self.serial;
        match self.call {
            Call::One => {
                let mut frame = self.frame(settled);
                self.sign(std::slice::from_mut(&mut frame));
                accepted(self.backend.propose(frame, CALL_TIMEOUT).await);
            }
            Call::Many(count) => {
                let mut frames: Vec<_> = (0..count).map(|_| self.frame(settled)).collect();
                self.sign(&mut frames);
                let decided = self.backend.propose_many(frames, CALL_TIMEOUT).await;
                let decisions = decided.expect("the call succeeds");
                assert_eq!(decisions.len(), count);
                decisions.into_iter().for_each(|decision| accepted(Ok(decision)));
            }
            Call::All(count) => {
                let session = Session::new(Arc::clone(&self.backend));
                let session = session.expect("the system has a random source");
                let payloads = (0..count).map(|_| (self.shard.clone(), self.payloads.next()));
                let proposed = session.propose_all(payloads, CALL_TIMEOUT, |_, _| {});
                proposed.await.expect("the call succeeds");
            }
            Call::Read => {
                let read =
                    self.backend.read_barrier(&self.shard, Consistency::Linearizable, CALL_TIMEOUT);
                read.await.expect("the call succeeds");
            }
        }
    }

    fn sign(&self, frames: &mut [Frame]) {
        let signed = self.signer.as_ref().map_or(Ok(()), |signer| signer.sign(frames));
        signed.expect("the system has a random source");
    }

    fn frame(&mut self, settled: u64) -> Frame {
        let id = FrameId { session: self.session, serial: self.serial };
        self.serial += 1;
        Frame { settled, ..Frame::new(id, self.shard.clone(), self.payloads.next()) }
    }
}

fn accepted(decided: Result<Decision, ProposeError>) {
    let decision = decided.expect("the call succeeds");
    assert!(matches!(decision, Decision::Accept(_)), "{decision:?}");
}
