//! The trait of a replicated database.

use std::io::{Read, Write};

use quorate_replicator::Pair;
use quorate_shard::state::Context;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The result of a call of a [`Database`]. Any error converts into it with `?`.
pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Writes the content that a database had when [`Database::snapshot`] was called.
pub type Snapshot = Box<dyn FnOnce(&mut dyn Write) -> Result<()> + Send>;

/// A database with transactions, of which each node has one copy for each group.
///
/// The node applies one or more commands, and then commits them together with its own *records*:
/// opaque pairs with its position in the log and the sessions of the clients. After a crash, it
/// reads the records, and applies the commands that follow. Each command thus takes effect once.
///
/// The methods with `self` may block. A running node calls them on one thread of their own.
///
/// # Contract
///
/// - **Deterministic.** Every node applies the same commands, and must reach the same content and
///   replies. Take time and random numbers from the [`Context`], and give every query that decides
///   anything an order.
/// - **Atomic.** A crash leaves the content and the records as some commit or install left them.
///   It may lose the commits since the last flush.
/// - **An error is no reply.** Refuse a command in its reply. An error or a panic means that this
///   copy has failed, and stops the group on this node until it is restarted. After a panic in
///   `apply`, the operator can skip the command; dropping the database must then discard its open
///   transaction.
/// - **Stable.** A node that lags applies old commands with a new program, and must give the same
///   replies. New behaviour needs a new command, or a new [`VERSION`](Self::VERSION).
///
/// `quorate_conformance::database` tests an implementation.
#[allow(clippy::missing_errors_doc, reason = "the contract says what an error means")]
pub trait Database: Send + 'static {
    /// The name that the data directory, the backups and each command record. It must never change.
    const NAME: &'static str;

    /// Whether equal contents always give equal [snapshots](Self::snapshot), byte for byte.
    ///
    /// Rows in the order of their keys do, and a copy of the files does not. Driver `quorum`
    /// refuses other databases, because validators attest a snapshot by its hash.
    const HAS_CANONICAL_SNAPSHOTS: bool = false;

    /// The newest version of the rules that this program has, counted from 1.
    ///
    /// A group switches to it once all members have it. [`Context::version`] reports the switch at
    /// the same command on every node.
    const VERSION: u32 = 1;

    /// A request to change the content. A group accepts a new variant or field once all members
    /// have it.
    type Command: Serialize + DeserializeOwned;

    /// The result of a command. Its encoding is hashed into the history.
    type Reply: Serialize + DeserializeOwned;

    /// A request to read the content. Queries are not logged, and may change between versions.
    type Query: Serialize + DeserializeOwned;

    /// The result of a query, of at most 1 MiB when encoded.
    type Answer: Serialize + DeserializeOwned;

    /// What queries need, such as a pool of read-only connections.
    type Reader: Send + Sync + 'static;

    /// Applies a command in the open transaction, and begins one if none is open.
    fn apply(&mut self, command: Self::Command, context: &Context) -> Result<Self::Reply>;

    /// Returns the [`VERSION`](Self::VERSION) that has introduced the variants and fields which
    /// this command uses. The command waits until its group has switched to that version.
    ///
    /// Implement it for what nodes cannot see by themselves: a new part within `flatten`, or within
    /// a tagged or untagged enum.
    fn since(command: &Self::Command) -> u32 {
        let _ = command;
        1
    }

    /// Stores or removes `records`, in order, in the open transaction or a new one, and commits it.
    ///
    /// Queries must see the commit when this returns, but it need not be durable.
    fn commit(&mut self, records: &[Pair]) -> Result<()>;

    /// Makes all commits durable, including those of an earlier process. The node then trims its
    /// log. It calls this when it starts, and for each checkpoint.
    fn flush(&mut self) -> Result<()>;

    /// Returns all stored records, in any order. The node calls this once, when it starts.
    fn records(&mut self) -> Result<Vec<(Vec<u8>, Vec<u8>)>>;

    /// Fixes the committed content, typically by beginning a read transaction.
    ///
    /// Another thread runs the result while commands go on. The snapshot has a format of your
    /// choice. It should leave out the records, which differ between nodes. If either step fails,
    /// the group goes on, and the snapshot or backup that needed it reports the error.
    fn snapshot(&mut self) -> Result<Snapshot>;

    /// Replaces all content with a snapshot, and all records with `records`, in one atomic step.
    ///
    /// Read the snapshot to its end before that step: the last read reports corruption. The install
    /// need not be durable. No query runs meanwhile.
    fn install(&mut self, snapshot: &mut dyn Read, records: &[Pair]) -> Result<()>;

    /// Returns a reader. The node calls this when it starts, and after each install.
    fn reader(&mut self) -> Result<Self::Reader>;

    /// Answers a query from the committed content, concurrently with commands. Up to 16 queries run
    /// at once, plus up to 48 whose callers have stopped waiting. An error fails only this query.
    fn query(reader: &Self::Reader, query: Self::Query) -> Result<Self::Answer>;
}
