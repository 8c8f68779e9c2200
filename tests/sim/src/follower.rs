//! A client that follows a service with waiting queries, and moves between nodes. A node must wake
//! it whenever its query has something new to report.
//!
//! It only reads, and has its own random numbers. A run is therefore the same with and without it.

use std::fmt;
use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quorate_replicator::ReadError;
use quorate_shard::Shards;

use crate::checker::Checker;
use crate::flag::Flag;
use crate::services::shard;
use crate::violation::{Checked, violation};

/// The follower acts after one in this many turns of nodes.
const ACTS_IN: u32 = 4;

/// The longest absence, in turns of nodes. Writers may remove what it has not read by then.
const AWAY_TURNS_MAX: u32 = 1000;

pub(crate) struct Follower {
    rng: fastrand::Rng,
    away_turns: u32,
    waiting: Option<Waiting>,
}

/// A query that waits on one process.
struct Waiting {
    node: Shards,
    query: Bytes,
    answer: Pin<Box<dyn Future<Output = Result<Bytes, ReadError>>>>,
    woken: Arc<Flag>,
}

impl Follower {
    pub(crate) fn new(seed: u64) -> Self {
        Self { rng: fastrand::Rng::with_seed(!seed), away_turns: 0, waiting: None }
    }

    /// Lets the follower act after a turn of an honest node.
    pub(crate) fn step(&mut self, checker: &Checker, node: &Shards) -> Checked {
        self.away_turns = self.away_turns.saturating_sub(1);
        if self.away_turns > 0 || self.rng.u32(..ACTS_IN) > 0 {
            return Ok(());
        }
        let waiting = self.waiting.take().or_else(|| Some(Waiting::new(node, checker.follow()?)));
        let Some(mut waiting) = waiting else { return Ok(()) };
        match self.rng.u32(..200) {
            0 => self.away_turns = self.rng.u32(..AWAY_TURNS_MAX),
            // Move to another node.
            1..5 => {}
            _ if waiting.woken.0.swap(false, Relaxed) => {
                let waker = Waker::from(Arc::clone(&waiting.woken));
                match waiting.answer.as_mut().poll(&mut Context::from_waker(&waker)) {
                    Poll::Pending => self.waiting = Some(waiting),
                    Poll::Ready(Ok(answer)) => checker.receive(&answer, &mut self.rng)?,
                    Poll::Ready(Err(ReadError::Closed)) => {}
                    Poll::Ready(Err(error)) => {
                        return violation(format!("a waiting query failed: {error}"));
                    }
                }
            }
            _ if checker.has_news(&ask(&waiting.node, &waiting.query))? => {
                return violation("a waiting query was not woken, although its answer has changed");
            }
            _ => self.waiting = Some(waiting),
        }
        Ok(())
    }

    /// Reads until a node has nothing new.
    pub(crate) fn finish(&mut self, checker: &Checker, node: &Shards) -> Checked {
        self.waiting = None;
        while let Some(query) = checker.follow() {
            let answer = ask(node, &query);
            let has_news = checker.has_news(&answer)?;
            checker.receive(&answer, &mut self.rng)?;
            if !has_news {
                break;
            }
        }
        Ok(())
    }
}

impl Waiting {
    fn new(node: &Shards, query: Bytes) -> Self {
        let (kv, sent) = (node.kv(), query.clone());
        let answer = Box::pin(async move { kv.waiting_query(&shard(), &sent, pending()).await });
        Self { node: node.clone(), query, answer, woken: Arc::new(Flag(true.into())) }
    }
}

impl fmt::Debug for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Follower").finish_non_exhaustive()
    }
}

fn ask(node: &Shards, query: &[u8]) -> Bytes {
    node.query(&shard(), query).expect("it is in memory")
}
