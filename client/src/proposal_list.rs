//! Batches the proposals that arrive together on a lane (a long-lived stream from a client).
//!
//! The whole list reserves memory from the budgets and calls the backend once, which costs less
//! than doing so for each proposal.
//!
//! There are two memory *budgets*: one for all clients, and one for the account of each principal
//! (client name). A *share* is an amount reserved from a budget.

use std::time::Duration;

use futures_util::StreamExt as _;
use quorate_replicator::{Backend, Decision, Frame, Proposals, ProposeError};

use crate::account::{Budget, Share};

/// A list takes no further frame once it has this many bytes.
const BYTES_MAX: usize = 256 << 10;

/// A call's shares of two budgets: the one for all clients, and that of its principal's account.
pub(crate) type Capacity = (Share, Share);

/// Returns how much to charge to an account for `calls` calls with a total size of `bytes`. The
/// bytes count twice, because the node copies each frame to add the principal's name. Each
/// call adds 1 KiB for its fixed overhead.
pub(crate) const fn weight(calls: usize, bytes: usize) -> usize {
    2 * bytes + 1024 * calls
}

/// Proposals that have been read but not yet passed to the backend. All have the same timeout.
#[derive(Debug, Default)]
pub(crate) struct ProposalList {
    pub(crate) frames: Vec<Frame>,
    /// The timeout of each proposal.
    pub(crate) within: Duration,
    pub(crate) calls: ListedCalls,
}

/// The client calls whose proposals are batched in one list, and the memory reserved for them.
#[derive(Debug, Default)]
pub(crate) struct ListedCalls {
    /// The call number and the size in bytes of each call, indexed like the frames.
    pub(crate) all: Vec<(u64, usize)>,
    /// How many calls have no answer yet.
    unanswered: usize,
    /// The total size of the unanswered calls.
    bytes: usize,
    /// The memory reserved for the unanswered calls.
    pub(crate) capacity: Capacity,
}

impl ProposalList {
    /// Returns whether a call with the timeout `within` can join the list: the list must be empty,
    /// or have the same timeout and not be full.
    pub(crate) fn accepts(&self, within: Duration) -> bool {
        self.frames.is_empty() || self.within == within && self.calls.bytes < BYTES_MAX
    }

    /// Reserves memory for one more call of `bytes` bytes. Returns `false` if a budget is
    /// exhausted, so that the call must wait.
    ///
    /// `common` is the budget of all clients, and `own` that of the principal's account.
    pub(crate) fn try_cover(&mut self, bytes: usize, common: &Budget, own: &Budget) -> bool {
        let (calls, bytes) = (self.calls.unanswered + 1, self.calls.bytes + bytes);
        let capacity = &mut self.calls.capacity;
        // All client streams contend for the budgets. Round the reservation up to a power of two,
        // so that most later calls fit into it and need not touch them. `weight` is the size plus
        // overhead.
        let step = |amount: usize| if calls == 1 { amount } else { amount.next_power_of_two() };
        own.try_cover(&mut capacity.1, step(weight(calls, bytes)))
            && common.try_cover(&mut capacity.0, step(bytes))
    }

    /// Adds a call. First check it with [`accepts`](Self::accepts), and reserve its capacity with
    /// [`try_cover`](Self::try_cover).
    pub(crate) fn push(&mut self, (number, bytes): (u64, usize), frame: Frame, within: Duration) {
        self.within = within;
        self.frames.push(frame);
        self.calls.all.push((number, bytes));
        self.calls.unanswered += 1;
        self.calls.bytes += bytes;
    }

    /// Proposes the frames, and waits for the first answers.
    pub(crate) async fn propose(self, backend: &dyn Backend) -> Answered<'_> {
        let Self { frames, within, mut calls } = self;
        // No more calls can join, so give back what `try_cover` reserved by rounding up.
        calls.release();
        RunningList { calls, results: backend.propose_each(frames, within) }.next().await
    }
}

impl ListedCalls {
    /// Gives back the capacity that the unanswered calls do not need.
    fn release(&mut self) {
        self.capacity.0.shrink_to(self.bytes);
        self.capacity.1.shrink_to(weight(self.unanswered, self.bytes));
    }
}

/// A list that has been passed to the backend, and still has unanswered calls.
pub(crate) struct RunningList<'a> {
    calls: ListedCalls,
    /// Yields the results that are ready, each with the index of its frame in the list.
    results: Proposals<'a>,
}

/// The answers of a list that became ready together, and the rest of the list.
pub(crate) struct Answered<'a> {
    /// The call number and the result of each answered call.
    pub(crate) answers: Vec<(u64, Result<Decision, ProposeError>)>,
    /// `None` once all calls are answered.
    pub(crate) rest: Option<RunningList<'a>>,
}

impl<'a> RunningList<'a> {
    /// Waits until more proposals have a result, and gives back the memory reserved for them.
    pub(crate) async fn next(mut self) -> Answered<'a> {
        let results = self.results.next().await.expect("each frame gets a result");
        let calls = &mut self.calls;
        calls.unanswered -= results.len();
        calls.bytes -= results.iter().map(|(index, _)| calls.all[*index].1).sum::<usize>();
        calls.release();
        let answers = results.into_iter().map(|(index, it)| (calls.all[index].0, it)).collect();
        Answered { answers, rest: (calls.unanswered > 0).then_some(self) }
    }
}
