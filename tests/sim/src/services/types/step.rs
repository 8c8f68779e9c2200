//! One change of a replicated value, which can be applied again without a node.

use std::fmt::Debug;

use bytes::Bytes;
use quorate_host_core::catch_panic;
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
    /// The encoded effects that it has emitted.
    pub(crate) effects: Vec<Vec<u8>>,
}

impl Step {
    /// Applies the step. The error is the message of a panic.
    pub(crate) fn apply<T: Simulated>(&self, value: &mut T) -> Result<Outcome, String> {
        catch_panic(|| {
            let (reply, effects) = self.change(value);
            Outcome { reply, view: View::of(value), effects }
        })
        .map_err(|panic| panic.message)
    }

    /// Applies the step, and returns its encoded reply and effects.
    pub(crate) fn change<T: Simulated>(&self, value: &mut T) -> (Option<Vec<u8>>, Vec<Vec<u8>>) {
        // A context counts the random numbers that it has given, so each call needs its own.
        let Some(context) = self.context().cloned() else {
            *value = T::default();
            return (None, Vec::new());
        };
        // Clones of a context share their effects. Discard any that an earlier panic has left.
        context.take_encoded_effects();
        let reply = match self {
            Self::Command(command, _) => {
                wire::Encoding::Marked.encode(&value.apply(decode::<T>(command), &context)).ok()
            }
            _ => {
                value.on_deadline(&context);
                None
            }
        };
        (reply, context.take_encoded_effects())
    }

    pub(crate) const fn context(&self) -> Option<&Context> {
        match self {
            Self::Create => None,
            Self::Command(_, context) | Self::Deadline(context) => Some(context),
        }
    }

    /// Returns the index of the step's batch, if it is known.
    pub(super) fn index(&self) -> Option<u64> {
        self.context().map(|context| context.position().index)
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
