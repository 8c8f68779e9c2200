//! Stores the reply to an operation with an idempotency key, and returns it to a repeat.
//!
//! ```text
//! row:             hash of the request [32] | kind u16 LE | needs more than `write` u8 | stored
//! repeat's answer: version u8 | 2 | stored
//! stored:          (step, position, answer), MessagePack
//! ```
//!
//! The rows belong to the namespace, so they move, expire and count like all others.

use std::ops::RangeInclusive;

use quorate_replicator::Position;
use serde_bytes::Bytes as ByteString;

use super::wire::{KIND, Keyed};
use crate::envelope::{self, REPEATED, VERSION};
use crate::extension::permission::Permission;
use crate::{Extension, Refusal, ShardContext, Table};

/// Stored in the data directory; must not change.
pub(crate) const TABLE: u8 = 3;

const BINDING_BYTES: usize = 35;

/// The step, the position and the answer of the last write that a request has made.
pub(crate) type Stored<'a> = (u32, Position, &'a ByteString);

/// An operation with a key, as the machine applies it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Once<'a> {
    pub(crate) keyed: Keyed<'a>,
    pub(crate) position: Position,
}

impl Once<'_> {
    /// Calls `apply` and stores its answer, or replaces the answer with the stored one. The
    /// operation is of `kind`, and was checked for `permission`.
    pub(crate) fn run(
        self,
        (kind, permission): (u16, Permission),
        context: &mut ShardContext<'_>,
        answer: &mut Vec<u8>,
        apply: impl FnOnce(&mut ShardContext<'_>, &mut Vec<u8>) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let Keyed { scope, step, ttl_ms, .. } = self.keyed;
        let mut row = self.binding(kind, permission);
        let found =
            context.with_tables(Replies.tables(), |it| Some(it.get(TABLE, scope)?.to_bytes()));
        if let Some(found) = found {
            // This text is hashed into the history and must not change.
            let reused = || refusal("the idempotency key was used for another request");
            let stored = found.strip_prefix(&row[..]).ok_or_else(reused)?;
            let (last_step, ..): Stored<'_> = envelope::decode_body(stored)?;
            if step <= last_step {
                *answer = [&[VERSION, REPEATED], stored].concat();
                return Ok(());
            }
        }
        apply(context, answer)?;
        envelope::write_body(&mut row, &(step, self.position, ByteString::new(answer)));
        let deadline = Some(context.log_time().plus_ms(ttl_ms.into()));
        context.with_tables(Replies.tables(), |it| it.put(TABLE, scope, deadline, &[&row]))
    }

    /// Returns what a repeat must share with the first operation. The client computes the hash, so
    /// that alone would let a write that needs fewer rights fetch the reply.
    fn binding(self, kind: u16, permission: Permission) -> Vec<u8> {
        let needs_more = u8::from(permission != Permission::Write);
        [&self.keyed.request[..], &kind.to_le_bytes(), &[needs_more]].concat()
    }
}

/// Returns the body of a repeat's answer, or `None` for any other answer.
pub(crate) fn repeated(answer: &[u8]) -> Option<&[u8]> {
    answer.strip_prefix(&[VERSION, REPEATED])
}

fn refusal(detail: &str) -> Refusal {
    Refusal::Other { code: KIND, detail: detail.into() }
}

/// Owns the table. It is not among the extensions of a machine, whose names are stored in the data
/// directory: an older program could not open that any more.
#[derive(Debug)]
pub(crate) struct Replies;

impl Extension for Replies {
    fn name(&self) -> &'static str {
        "idempotency keys"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        KIND..=KIND
    }

    fn tables(&self) -> &'static [Table] {
        const { &[Table::new(TABLE)] }
    }

    fn apply(
        &self,
        kind: u16,
        _body: &[u8],
        _context: &mut ShardContext<'_>,
        _answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        Err(Refusal::UnknownKind { kind })
    }

    fn check_row(&self, _table: u8, _key: &[u8], row: &[u8]) -> Result<(), String> {
        let stored = row.get(BINDING_BYTES..).map(envelope::decode_body::<Stored<'_>>);
        stored.and_then(Result::ok).map(drop).ok_or_else(|| "it is not a stored reply".into())
    }
}
