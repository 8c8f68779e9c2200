//! The trait of a replicated type.

use quorate_replicator::LogTime;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::Context;
use super::query::Queries;

/// A type whose values are replicated. Each namespace has one value, which begins as the default.
///
/// # Contract
///
/// - **Deterministic.** Every node applies the same commands, and must reach the same value and
///   replies. Take time and random numbers from the [`Context`], and never let the order of a
///   `HashMap` decide anything. Do no I/O.
/// - **Total.** Refuse a command in its reply, before you change anything. A panic stops the group
///   on every node.
/// - **Stored whole.** A node that restarts decodes the value with serde, so a field that serde
///   skips is lost.
/// - **Stable.** A node that restarts applies old commands again, and must give the same replies.
///   New behaviour needs a new command, or a new [`VERSION`](Self::VERSION).
pub trait Replicated: Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name under which values are stored, which must never change. It has 1 to 48 lower-case
    /// letters, digits, `_` or `-`.
    const NAME: &'static str;

    /// The newest version of the rules that this program has, counted from 1.
    ///
    /// A group switches to it once all members have it. [`Context::version`] reports the switch at
    /// the same command on every node.
    const VERSION: u32 = 1;

    /// A request to change the value. If it is an enum, a group accepts a new variant once all
    /// members have it.
    type Command: Serialize + DeserializeOwned;

    /// The result of a command. Its encoding is hashed into the history.
    type Reply: Serialize + DeserializeOwned;

    /// Applies a command, exactly once and in the same order on every node.
    fn apply(&mut self, command: Self::Command, context: &Context) -> Self::Reply;

    /// Returns when [`on_deadline`](Self::on_deadline) is to be called. The node asks after every
    /// change, so this must be cheap.
    fn next_deadline(&self) -> Option<LogTime> {
        None
    }

    /// Handles everything that is due at [`Context::log_time`]. It is never called early.
    ///
    /// If the next deadline is still in the past afterwards, the next call follows 100 ms later.
    fn on_deadline(&mut self, context: &Context) {
        let _ = context;
    }

    /// Lists the [queries](super::Query) that nodes answer: `queries.add::<Balance>()`.
    fn queries(queries: &mut Queries<Self>) {
        let _ = queries;
    }
}
