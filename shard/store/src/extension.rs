//! The extension point through which services plug into a shard.

pub(crate) mod answer;
pub(crate) mod context;
pub(crate) mod extensions;
pub(crate) mod fingerprint;
pub(crate) mod idempotency;
pub(crate) mod permission;
pub(crate) mod rules;
pub(crate) mod transact;

use std::fmt;
use std::ops::RangeInclusive;

use crate::effort::Effort;
use crate::extension::permission::Permission;
use crate::{Refusal, ShardContext, ShardView, Table};

/// The first operation kind available to applications. Lower kinds are reserved for current and
/// future built-in services.
pub const KINDS_FREE_FROM: u16 = 500;

/// The first table number available to applications.
pub const TABLES_FREE_FROM: u8 = 40;

/// A service stored in shards. It defines operation kinds, tables, and the handling of due rows.
///
/// The shard provides the rest: checkpoints, restore, revisions, the change list, deadlines,
/// limits, and rollback of refused operations. The [KV](crate::kv) is itself an extension.
///
/// # Contract
///
/// - **Stateless.** An extension keeps all its state in its tables. The value itself may hold only
///   constants, because all shards share it and checkpoints do not include it.
/// - **Deterministic and total**, as [`StateMachine`](quorate_replicator::StateMachine) requires.
/// - **Stable numbers.** Kind and table numbers must never change, because logs and checkpoints
///   store them.
/// - **Stable behaviour.** The behaviour of a kind must never change, including its refusals. A
///   restarting node replays the log after its last checkpoint, and must stop if its replies differ
///   from those of other nodes. New behaviour needs a new kind, or in a built-in service a new
///   [protocol version](ShardContext::protocol).
/// - **Deploy before use.** A node neither proposes nor votes for an operation of an unknown kind,
///   and stops if one is decided anyway. Deploy an extension, or its next version, to all nodes
///   before any client uses its new kinds.
pub trait Extension: fmt::Debug + Send + Sync + 'static {
    /// Returns the extension's name, which must never change.
    ///
    /// The name appears in messages and in data directories. A directory can only be opened with
    /// all the extensions that it was written with, except the [optional](Self::is_optional) ones.
    fn name(&self) -> &'static str;

    /// Returns whether data directories omit the extension's name. Defaults to `false`.
    ///
    /// A program without an optional extension opens the directory until the extension's first
    /// use, so adding one does not prevent a rollback. After that use, the program stops at the
    /// first row or operation that it does not know.
    fn is_optional(&self) -> bool {
        false
    }

    /// Returns the range of operation and query kinds that the extension owns, including spares for
    /// future use.
    ///
    /// The ranges of a machine's extensions must not overlap. Applications use kinds from
    /// [`KINDS_FREE_FROM`] on.
    fn kinds(&self) -> RangeInclusive<u16>;

    /// Returns whether this version implements operations of `kind`. Defaults to `true`.
    ///
    /// Nodes neither propose nor vote for unimplemented kinds, so the log never holds an operation
    /// that only a later version would execute.
    fn knows(&self, kind: u16) -> bool {
        let _ = kind;
        true
    }

    /// Returns the rights that an operation needs once [access rules](crate::access) exist.
    ///
    /// The default requires both the write and the read right, because a reply may reveal data. The
    /// result is replicated, so it must never change for a kind.
    fn permission(&self, kind: u16, body: &[u8]) -> Permission {
        let _ = (kind, body);
        Permission::ReadWrite
    }

    /// Returns whether operations of `kind` only extend leases. Such operations have a separate
    /// rate limit, so the result must be the same on all nodes.
    fn is_renewal(&self, kind: u16) -> bool {
        let _ = kind;
        false
    }

    /// Returns whether a node that is short of disk space should still take an operation; see
    /// [`StateMachine::is_essential`](quorate_replicator::StateMachine::is_essential).
    fn is_essential(&self, kind: u16, body: &[u8]) -> bool {
        let _ = (kind, body);
        false
    }

    /// Returns the estimates of an extension whose work can be slow.
    #[doc(hidden)]
    fn effort(&self) -> Option<&dyn Effort> {
        None
    }

    /// Returns the extension's tables.
    ///
    /// The extensions of a machine must not share tables. Applications use numbers from
    /// [`TABLES_FREE_FROM`] on.
    fn tables(&self) -> &'static [Table];

    /// Executes one operation and appends its reply to `answer`, which already holds the header.
    ///
    /// # Errors
    ///
    /// A refusal rolls back all changes made by this call and becomes the reply.
    fn apply(
        &self,
        kind: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal>;

    /// Answers a read-only query about one shard, and appends the reply to `answer` in the
    /// extension's own format.
    ///
    /// Queries bypass consensus and read the node's applied state, after a read barrier if needed.
    /// A query blocks the shard's frames, so a reply should be at most one page.
    ///
    /// # Errors
    ///
    /// The extension refuses the query or does not know its kind. The default implementation knows
    /// no kinds.
    fn query(
        &self,
        kind: u16,
        body: &[u8],
        view: ShardView<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let _ = (body, view, answer);
        Err(Refusal::UnknownKind { kind })
    }

    /// Returns the rows that a [waiting query](crate::Kv::ask_waiting) waits for, if it has nothing
    /// new to report in `view`. The default implementation never waits.
    ///
    /// The node calls [`query`](Self::query) once one of these rows is written or removed, or the
    /// wait is over. Return `None` for a malformed body, so that `query` refuses it at once.
    fn awaited(&self, kind: u16, body: &[u8], view: ShardView<'_>) -> Option<Awaited> {
        let _ = (kind, body, view);
        None
    }

    /// Called when a row is due, that is, when log time has reached its deadline.
    ///
    /// A row that is still due after this call is removed. The default implementation does nothing,
    /// so rows simply expire.
    ///
    /// This is an ordinary mutation. Its changes and the removal together take one revision.
    fn due(&self, table: u8, key: &[u8], context: &mut ShardContext<'_>) {
        let _ = (table, key, context);
    }

    /// Validates a row from a checkpoint, so that the extension can rely on its format afterwards.
    ///
    /// # Errors
    ///
    /// Returns why the row is invalid. The checkpoint is then corrupt, or was written by a program
    /// with more features.
    fn check_row(&self, table: u8, key: &[u8], row: &[u8]) -> Result<(), String> {
        let _ = (table, key, row);
        Ok(())
    }
}

/// The rows that a query waits for; see [`Extension::awaited`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Awaited {
    /// Their table, which need not be watched.
    pub table: u8,
    /// The prefix of their keys.
    pub prefix: Vec<u8>,
}

impl Awaited {
    /// Selects the rows of `table` whose keys start with `prefix`.
    pub fn new(table: u8, prefix: impl Into<Vec<u8>>) -> Self {
        Self { table, prefix: prefix.into() }
    }
}
