//! The event store as a shard extension.

use std::ops::RangeInclusive;

use quorate_shard::{Awaited, Extension, Refusal, ShardContext, ShardView, Table, envelope};
use serde_bytes::Bytes as ByteString;

use crate::events::groups::{self, GroupRow};
use crate::events::{append, archive_queue, delete, feed, keys, protocol, queries, snapshots};

/// The event store extension. Add it to every node's state machine, and access it through an
/// [`EventStore`](crate::events::EventStore).
#[derive(Clone, Copy, Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "the extension is stateless")]
pub struct Events;

impl Extension for Events {
    fn name(&self) -> &'static str {
        // Stored in the data directory; must not change.
        "events"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        220..=239
    }

    fn knows(&self, kind: u16) -> bool {
        (protocol::APPEND..=protocol::REMOVE_GROUP).contains(&kind)
    }

    fn is_essential(&self, kind: u16, _: &[u8]) -> bool {
        matches!(kind, protocol::TRIM | protocol::DELETE | protocol::REMOVE_GROUP)
    }

    fn tables(&self) -> &'static [Table] {
        keys::TABLES
    }

    fn apply(
        &self,
        kind: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        match kind {
            protocol::APPEND => envelope::write_body(answer, &append::append(body, context)?),
            protocol::SAVE => envelope::write_body(answer, &snapshots::save(body, context)?),
            protocol::TRIM => envelope::write_body(answer, &snapshots::trim(body, context)?),
            protocol::APPEND_TIMED => {
                envelope::write_body(answer, &append::append_timed(body, context)?)
            }
            protocol::SAVE_AS_OF => {
                envelope::write_body(answer, &snapshots::save_as_of(body, context)?)
            }
            protocol::CLOSE => envelope::write_body(answer, &archive_queue::close(body, context)?),
            protocol::LEASE => envelope::write_body(answer, &archive_queue::lease(body, context)?),
            protocol::DELETE => envelope::write_body(answer, &delete::delete(body, context)?),
            protocol::SYNC_GROUP => match groups::record_loss(body, context)? {
                Some(previous) => envelope::write_body(answer, &previous),
                None => envelope::write_body(answer, &groups::sync(body, context)?),
            },
            protocol::REMOVE_GROUP => envelope::write_body(answer, &groups::remove(body, context)?),
            kind => return Err(Refusal::UnknownKind { kind }),
        }
        Ok(())
    }

    fn query(
        &self,
        kind: u16,
        body: &[u8],
        view: ShardView<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        match kind {
            protocol::FULL => {
                let (kind, body): (u16, &ByteString) = envelope::decode_body(body)?;
                read(kind, body, view, answer)?;
            }
            protocol::FOLLOW => envelope::write_body(answer, &feed::follow(body, view)?),
            protocol::ARCHIVE_QUEUE => envelope::write_body(answer, &archive_queue::describe(view)),
            protocol::GROUPS => envelope::write_body(answer, &groups::list(view)),
            kind => read(kind, body, view, answer)?,
        }
        Ok(())
    }

    fn awaited(&self, kind: u16, body: &[u8], view: ShardView<'_>) -> Option<Awaited> {
        match kind {
            protocol::FOLLOW => feed::awaited(body, view),
            protocol::ARCHIVE_QUEUE if !archive_queue::describe(view).is_ready => {
                Some(Awaited::new(keys::ARCHIVE_QUEUE, []))
            }
            _ => None,
        }
    }

    fn due(&self, table: u8, key: &[u8], context: &mut ShardContext<'_>) {
        let rewritten = match table {
            keys::PURGES => delete::purge(context, keys::text(key)),
            keys::ARCHIVE_QUEUE => archive_queue::set_lease(context, key, None).map(drop),
            keys::GROUPS => groups::expire(context, key),
            _ => Ok(()),
        };
        // None of these rows grows, so the rewrite succeeds even in a full state. Only a row from a
        // corrupt checkpoint can fail; it is then still due, and the shard removes it.
        drop(rewritten);
    }

    fn check_row(&self, table: u8, key: &[u8], row: &[u8]) -> Result<(), String> {
        let is_valid = keys::check_row(table, key, row).is_some()
            && (table != keys::GROUPS || GroupRow::decode(row).is_some());
        is_valid.then_some(()).ok_or_else(|| {
            format!("the row with key {} is invalid for table {table}", key.escape_ascii())
        })
    }
}

/// Answers one of the queries that a client may send directly, or wrapped in [`protocol::FULL`].
fn read(kind: u16, body: &[u8], view: ShardView<'_>, answer: &mut Vec<u8>) -> Result<(), Refusal> {
    match kind {
        protocol::BY_PREFIX => envelope::write_body(answer, &queries::by_prefix(body, view)?),
        protocol::BY_STATUS => envelope::write_body(answer, &queries::by_status(body, view)?),
        protocol::BY_LABEL => envelope::write_body(answer, &queries::by_label(body, view)?),
        protocol::LABEL_VALUES => envelope::write_body(answer, &queries::label_values(body, view)?),
        protocol::LOAD => envelope::write_body(answer, &queries::load(body, view)?),
        protocol::FEED => envelope::write_body(answer, &feed::all(body, view)?),
        kind => return Err(Refusal::UnknownKind { kind }),
    }
    Ok(())
}
