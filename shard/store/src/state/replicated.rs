//! The trait of a replicated type.

use quorate_replicator::LogTime;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::Context;
use super::query::Queries;

/// A version, and the function that changes a value when a group switches to that version.
pub type Migration<T> = (u32, fn(&mut T, &Context));

/// A type whose values are replicated. Each namespace has one value, which begins as the default.
///
/// # Contract
///
/// - **Deterministic.** Every node applies the same commands, and must reach the same value and
///   replies. Take time and random numbers from the [`Context`], and never let the order of a
///   `HashMap` decide anything. Do no I/O.
/// - **Total.** Refuse a command in its reply, before you change anything. A panic halts the group
///   until an operator skips the command or corrects the program.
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

    /// The migrations, in the order of their versions: `&[(2, Self::to_cents)]`.
    ///
    /// At the switch, every node runs them on each existing value, between the same two commands,
    /// and then asks for its [next deadline](Self::next_deadline). Like `apply`, they must be
    /// deterministic, and must stay as they are.
    const MIGRATIONS: &'static [Migration<Self>] = &[];

    /// The fields that this program drops on purpose, each with the version that removed it. For
    /// example, `&[(2, "users.*.fax")]` says that version 2 removed `fax` from every item of
    /// `users`.
    ///
    /// A program refuses to start if it would drop a field that is not listed here, either from
    /// stored values or from the commands of the active version. The error prints the entry to add.
    /// Keep the entry as long as any data or backup has the field.
    const REMOVED: &'static [(u32, &'static str)] = &[];

    /// A request to change the value. A group accepts a new variant or field once all members have
    /// it.
    type Command: Serialize + DeserializeOwned;

    /// The result of a command. Its encoding is hashed into the history.
    type Reply: Serialize + DeserializeOwned;

    /// Applies a command, exactly once and in the same order on every node.
    fn apply(&mut self, command: Self::Command, context: &Context) -> Self::Reply;

    /// Returns the [`VERSION`](Self::VERSION) that has introduced the variants and fields which
    /// this command uses. The command waits until its group has switched to that version.
    ///
    /// Implement it for what nodes cannot see by themselves: a new part within `flatten`, or within
    /// a tagged or untagged enum.
    fn since(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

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
