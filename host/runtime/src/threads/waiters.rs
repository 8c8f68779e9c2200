//! How tasks wait for the answers of a round, one pass of the node's event loop.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_host_core::{Chunk, Responders, SubscriptionEndReason, SubscriptionId};
use quorate_replicator::{AdminError, Decision, Position, ProposeError, ReadError, SubscribeError};
use tokio::sync::{mpsc, oneshot};

use crate::calls::subscription_control::Control;

/// Responders that answer tasks through channels.
#[derive(Debug)]
pub(crate) struct Waiters;

impl Responders for Waiters {
    type Propose = FrameCaller;
    type ProposeMany = Timed<ProposeManyAnswer>;
    type Read = Timed<ReadAnswer>;
    type Decision = oneshot::Sender<DecisionAnswer>;
    type Subscribe = Subscriber;
    type Admin = oneshot::Sender<AdminAnswer>;
}

/// The reply channel of a call whose latency is measured.
#[derive(Debug)]
pub(crate) struct Timed<T> {
    pub(crate) sender: oneshot::Sender<T>,
    /// The clock reading from which the call's deadline was computed.
    pub(crate) began: Duration,
}

impl<T> Timed<T> {
    /// Sends the answer, or returns it if the caller has stopped waiting.
    pub(crate) fn send(self, answer: T) -> Result<(), T> {
        self.sender.send(answer)
    }
}

/// Where the answer to one frame, a proposed write, goes.
#[derive(Debug)]
pub(crate) struct FrameCaller {
    pub(crate) to: FrameChannel,
    /// When the call began; see [`Timed::began`].
    pub(crate) began: Duration,
}

/// The channel that carries the answer to one frame back to its caller.
#[derive(Debug)]
pub(crate) enum FrameChannel {
    /// A channel for this frame alone.
    Own(oneshot::Sender<ProposeAnswer>),
    /// The channel shared by a list of independent frames, and this frame's index in the list.
    Shared(ListSender, usize),
}

/// Carries the answers for a list of frames. Each frame gets one answer, so the channel needs no
/// bound.
pub(crate) type ListSender = mpsc::UnboundedSender<(usize, ProposeAnswer)>;

impl FrameCaller {
    /// Sends the answer, unless the caller has stopped waiting.
    #[inline]
    pub(crate) fn send(self, answer: ProposeAnswer) {
        match self.to {
            FrameChannel::Own(sender) => drop(sender.send(answer)),
            FrameChannel::Shared(sender, index) => drop(sender.send((index, answer))),
        }
    }

    /// Returns whether the caller has stopped waiting.
    pub(crate) fn is_gone(&self) -> bool {
        match &self.to {
            FrameChannel::Own(sender) => sender.is_closed(),
            FrameChannel::Shared(sender, _) => sender.is_closed(),
        }
    }
}

/// The responders of a core that only replays and serves no requests.
#[derive(Debug)]
pub(crate) enum NoResponders {}

impl Responders for NoResponders {
    type Propose = ();
    type ProposeMany = ();
    type Read = ();
    type Decision = ();
    type Subscribe = ();
    type Admin = ();
}

pub(crate) type ProposeAnswer = Result<Decision, ProposeError>;
pub(crate) type ProposeManyAnswer = Result<Vec<Decision>, ProposeError>;
pub(crate) type ReadAnswer = Result<Position, ReadError>;
pub(crate) type DecisionAnswer = Result<Decision, ReadError>;
pub(crate) type AdminAnswer = Result<(), AdminError>;

/// The reply channel of a subscribe request, and the recipient of the subscription's events.
#[derive(Debug)]
pub(crate) struct Subscriber {
    pub(crate) begun: oneshot::Sender<Result<SubscriptionId, SubscribeError>>,
    pub(crate) recipient: Recipient,
}

/// A group's handle to a subscription's task.
#[derive(Clone, Debug)]
pub(crate) struct Recipient {
    pub(crate) events: mpsc::UnboundedSender<SubscriptionEvent>,
    pub(crate) control: Arc<Control>,
    pub(crate) wants_replies: bool,
    pub(crate) needs_void_marks: bool,
}

impl Recipient {
    /// Delivers an event. Returns `false` if the task has ended.
    pub(crate) fn notify(&self, event: SubscriptionEvent) -> bool {
        match event {
            // All earlier chunks are handled, so advance the cursor directly. Empty chunks would
            // pile up while the task is busy with another group.
            SubscriptionEvent::Chunk(chunk, _) if chunk.frames.is_empty() => {
                self.control.reached(chunk.reached);
                !self.events.is_closed()
            }
            event => self.events.send(event).is_ok(),
        }
    }
}

/// An event for a subscription's task. Each group has at most one chunk in flight, so the channel
/// needs no bound.
#[derive(Debug)]
pub(crate) enum SubscriptionEvent {
    /// Frames, with their replies if the handler wants them and the node has them.
    Chunk(Chunk, Option<Vec<Bytes>>),
    Over(SubscriptionEndReason),
}
