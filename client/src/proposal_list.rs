//! The proposals that a lane has read together. They are charged and proposed as one list.

use std::time::Duration;

use futures_util::StreamExt as _;
use quorate_replicator::{Backend, Decision, Frame, Proposals, ProposeError};

use crate::account::{Budget, Share};

/// A list takes no further frame once it has this many bytes.
const BYTES_MAX: usize = 256 << 10;

/// A call's shares of two budgets: the one for all clients, and that of its principal's account.
pub(crate) type Capacity = (Share, Share);

/// Returns the bytes to charge to an account for calls with these `bytes`. They count twice,
/// because the node copies a frame to add the principal's name.
pub(crate) const fn weight(calls: usize, bytes: usize) -> usize {
    2 * bytes + 1024 * calls
}

/// Proposals with the same timeout that have not begun.
#[derive(Debug, Default)]
pub(crate) struct ProposalList {
    pub(crate) frames: Vec<Frame>,
    pub(crate) within: Duration,
    pub(crate) calls: ListedCalls,
}

/// The calls of a list, and their capacity.
#[derive(Debug, Default)]
pub(crate) struct ListedCalls {
    /// The number and the size of each call, by the index of its frame.
    pub(crate) all: Vec<(u64, usize)>,
    /// The number and the total size of those without an answer.
    unanswered: usize,
    bytes: usize,
    pub(crate) capacity: Capacity,
}

impl ProposalList {
    /// Returns whether a call with this timeout can join the list.
    pub(crate) fn accepts(&self, within: Duration) -> bool {
        self.frames.is_empty() || self.within == within && self.calls.bytes < BYTES_MAX
    }

    /// Reserves capacity for one more call of this size. Returns `false` if the call must wait.
    pub(crate) fn try_cover(&mut self, bytes: usize, common: &Budget, own: &Budget) -> bool {
        let (calls, bytes) = (self.calls.unanswered + 1, self.calls.bytes + bytes);
        let capacity = &mut self.calls.capacity;
        // Growing the shares in steps saves most turns at the budgets, which all lanes share.
        let step = |amount: usize| if calls == 1 { amount } else { amount.next_power_of_two() };
        own.try_cover(&mut capacity.1, step(weight(calls, bytes)))
            && common.try_cover(&mut capacity.0, step(bytes))
    }

    /// Adds a call that the list [accepts](Self::accepts) and [covers](Self::try_cover).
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

/// A list whose frames are proposed.
pub(crate) struct RunningList<'a> {
    calls: ListedCalls,
    results: Proposals<'a>,
}

/// Some answers of a list.
pub(crate) struct Answered<'a> {
    /// Each with the number of its call.
    pub(crate) answers: Vec<(u64, Result<Decision, ProposeError>)>,
    /// `None` once all calls are answered.
    pub(crate) rest: Option<RunningList<'a>>,
}

impl<'a> RunningList<'a> {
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
