//! Reads and writes the head of a stream during an operation.

use quorate_shard::{Refusal, ShardContext, Update, envelope};

use crate::events::keys::{self, check_name};
use crate::events::{Head, protocol};

pub(crate) fn read(context: &ShardContext<'_>, stream: &str) -> Result<Head, Refusal> {
    check_name(stream)?;
    Ok(keys::head(context.get(keys::STREAMS, stream.as_bytes())))
}

/// Like [`read`], but refuses a stream that may not be changed.
pub(crate) fn read_open(context: &ShardContext<'_>, stream: &str) -> Result<Head, Refusal> {
    let head = read(context, stream)?;
    // These texts are hashed into the history and must not change.
    if head.closed_revision().is_some() {
        let detail = "the stream is closed for the archive, and can no longer be changed".into();
        return Err(Refusal::Other { code: protocol::CLOSED, detail });
    }
    if head.last == 0 && context.get(keys::PURGES, stream.as_bytes()).is_some() {
        let detail = "a stream of this name is still being deleted; try again".into();
        return Err(Refusal::Other { code: protocol::DELETING, detail });
    }
    Ok(head)
}

/// Returns whether the events that a client knew at `revision` may not be those of the stream.
pub(crate) fn is_replaced(context: &ShardContext<'_>, head: &Head, revision: u64) -> bool {
    head.is_recreated(revision) || context.has_skipped(revision)
}

/// Stores a head. A stream with the default head does not exist, and has no row.
pub(crate) fn write(
    context: &mut ShardContext<'_>,
    stream: &str,
    head: &Head,
) -> Result<(), Refusal> {
    /// Enough for a status and a few labels.
    const USUAL_BYTES: usize = 128;
    context.update(keys::STREAMS, stream.as_bytes(), |old, new| {
        if *head == Head::default() {
            return Ok(Update::Remove);
        }
        let mut row = Vec::with_capacity(USUAL_BYTES);
        envelope::write_body(&mut row, head);
        if old.is_some_and(|old| old.bytes() == row) {
            return Ok(Update::Keep);
        }
        new.append(&row);
        Ok(Update::Put)
    })
}
