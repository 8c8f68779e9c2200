//! One change of a replicated value, which can be applied again without a node.

use std::fmt::Debug;

use bytes::Bytes;
use quorate_engine::catch_panic;
use quorate_shard::state::{Context, Replicated, wire};

use super::view::View;

/// A replicated type that the simulator can compare and print.
pub(crate) trait Simulated: Replicated<Command: Debug, Reply: Debug> + Debug {}

impl<T: Replicated<Command: Debug, Reply: Debug> + Debug> Simulated for T {}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// The value starts over as the default.
    Create,
    /// An encoded command.
    Command(Bytes, Context),
    Deadline(Context),
}

/// The result of a step. It must be the same on all nodes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    /// The encoded reply, if the step has one that can be encoded.
    pub(crate) reply: Option<Vec<u8>>,
    pub(crate) view: View,
}

impl Step {
    /// Applies the step. The error is the message of a panic.
    pub(crate) fn apply<T: Simulated>(&self, value: &mut T) -> Result<Outcome, String> {
        catch_panic(|| Outcome { reply: self.change(value), view: View::of(value) })
    }

    /// Applies the step, and returns its encoded reply.
    pub(crate) fn change<T: Simulated>(&self, value: &mut T) -> Option<Vec<u8>> {
        // A context counts the random numbers that it has given, so each call needs its own.
        match self {
            Self::Create => *value = T::default(),
            Self::Deadline(context) => value.on_deadline(&context.clone()),
            Self::Command(command, context) => {
                return wire::Encoding::Marked
                    .encode(&value.apply(decode::<T>(command), &context.clone()))
                    .ok();
            }
        }
        None
    }

    /// Returns the index of the step's batch, if it is known.
    pub(super) const fn index(&self) -> Option<u64> {
        match self {
            Self::Create => None,
            Self::Command(_, context) | Self::Deadline(context) => Some(context.position().index),
        }
    }

    /// Returns the step in the terms of the type's author.
    pub(crate) fn describe<T: Simulated>(&self) -> String {
        match self {
            Self::Create => "default()".to_owned(),
            Self::Command(command, _) => format!("{:?}", decode::<T>(command)),
            Self::Deadline(context) => format!("on_deadline at {} ms", context.log_time().as_ms()),
        }
    }
}

fn decode<T: Simulated>(command: &[u8]) -> T::Command {
    wire::decode(command).expect("it was decoded when it was generated")
}
