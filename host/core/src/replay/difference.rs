//! Where a replayed history departs from the stored one.

use std::fmt;
use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_driver_api::HISTORY_ADVICE;
use quorate_replicator::{Frame, Position, Rejection};

/// How many bytes of a payload or reply are displayed.
const SHOWN_BYTES_MAX: usize = 120;

/// The first difference between a replay and the stored history.
///
/// Its `Display` is a report of several lines, which includes payloads and replies.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// What differs.
    pub kind: DifferenceKind,
    /// The indexes of the batches among which the difference arose.
    pub batches: RangeInclusive<u64>,
    /// The index of the checkpoint from which the replay began; 0 for the empty state.
    pub replayed_from: u64,
    /// The number of frames that can have caused the difference.
    pub candidates: u64,
    /// The first 20 of these frames.
    pub frames: Vec<ReplayedFrame>,
}

/// What differs in a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DifferenceKind {
    /// The history hash differs from the recorded one: a reply, a refusal or a change differs.
    History,
    /// The previous state machine gave the frame another outcome.
    Outcome {
        /// The outcome under the previous state machine.
        previous: ReplayedOutcome,
    },
    /// All outcomes are equal, but the previous state machine recorded other changes.
    Changes,
    /// The state machine does not [know](quorate_replicator::StateMachine::knows) the frame.
    Unknown {
        /// The reason that the state machine gave.
        reason: String,
    },
    /// The state machine panicked.
    Panic {
        /// The message of the panic.
        message: String,
    },
}

/// A frame of the log, with its outcome in the replay.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplayedFrame {
    /// The frame's position.
    pub position: Position,
    /// The frame.
    pub frame: Frame,
    /// Its outcome under the state machine that is rehearsed.
    pub outcome: ReplayedOutcome,
}

/// What a state machine did with a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplayedOutcome {
    /// It applied the frame, and gave this reply.
    Reply(Bytes),
    /// It refused the frame.
    Rejected(Rejection),
    /// It did not apply the frame.
    NotApplied,
}

impl Difference {
    /// Returns the frame with another outcome, if only one can have caused the difference.
    pub fn frame(&self) -> Option<&ReplayedFrame> {
        self.frames.first().filter(|_| self.candidates == 1)
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = match self.frame() {
            Some(frame) => format!("frame {}", frame.position),
            None if self.candidates == 0 => "a batch without applied frames".into(),
            None => format!("one of {} frames", self.candidates),
        };
        match &self.kind {
            DifferenceKind::History | DifferenceKind::Outcome { .. } => {
                write!(f, "{subject} has another outcome")?;
            }
            DifferenceKind::Changes => write!(f, "{subject} makes other changes")?,
            DifferenceKind::Unknown { reason } => {
                write!(f, "{subject} is not supported: {reason}")?
            }
            DifferenceKind::Panic { message } => write!(f, "{subject} causes a panic: {message}")?,
        }
        match (self.batches.start(), self.batches.end()) {
            (first, last) if first == last => write!(f, " (batch {first}")?,
            (first, last) => write!(f, " (batches {first} to {last}")?,
        }
        match self.replayed_from {
            0 => write!(f, ", replayed from the beginning)")?,
            index => write!(f, ", replayed from the checkpoint at {index})")?,
        }
        for ReplayedFrame { position, frame, outcome } in &self.frames {
            write!(f, "\n  {position} in {}, id {}", frame.shard, frame.id)?;
            write!(f, "\n    payload  {}", Quoted(&frame.payload))?;
            if let DifferenceKind::Outcome { previous } = &self.kind {
                write!(f, "\n    before   {previous}")?;
            }
            write!(f, "\n    now      {outcome}")?;
        }
        if let more @ 1.. = self.candidates - self.frames.len() as u64 {
            write!(f, "\n  and {more} more")?;
        }
        match self.kind {
            DifferenceKind::Unknown { .. } | DifferenceKind::Panic { .. } => Ok(()),
            _ => write!(f, "\n  {HISTORY_ADVICE}"),
        }
    }
}

impl fmt::Display for ReplayedOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reply(reply) => write!(f, "reply {}", Quoted(reply)),
            Self::Rejected(rejection) => write!(f, "{}", rejection.to_string().escape_debug()),
            Self::NotApplied => f.write_str("not applied"),
        }
    }
}

/// Displays the beginning of arbitrary bytes on one line.
struct Quoted<'a>(&'a [u8]);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shown, rest) = self.0.split_at(self.0.len().min(SHOWN_BYTES_MAX));
        write!(f, "\"{}\"", shown.escape_ascii())?;
        match rest.len() {
            0 => Ok(()),
            more => write!(f, " and {more} more bytes"),
        }
    }
}
