//! Saves stream snapshots and trims the events that they cover.

use quorate_shard::{Refusal, ShardContext, envelope};
use serde_bytes::Bytes as ByteString;

use crate::events::answers::Trimmed;
use crate::events::{Place, Saved, groups, heads, keys, legacy, removals};

pub(crate) fn save(body: &[u8], context: &mut ShardContext<'_>) -> Result<Saved, Refusal> {
    let (stream, upto, data) = envelope::decode_body(body)?;
    store((stream, upto, data, u64::MAX), context)
}

pub(crate) fn save_as_of(body: &[u8], context: &mut ShardContext<'_>) -> Result<Saved, Refusal> {
    store(envelope::decode_body(body)?, context)
}

fn store(
    (stream, upto, data, as_of): (&str, u64, &ByteString, u64),
    context: &mut ShardContext<'_>,
) -> Result<Saved, Refusal> {
    let head = heads::read_open(context, stream)?;
    if upto == 0 {
        // This text is hashed into the history and must not change.
        return Err(Refusal::malformed("a snapshot has at least one event in it"));
    }
    if upto > head.last || heads::is_replaced(context, &head, as_of) {
        return Ok(Saved::Ahead { last: head.last });
    }
    match context.get(keys::SNAPSHOTS, stream.as_bytes()).map(|row| keys::number(row.bytes()).0) {
        Some(stored) if stored > upto => Ok(Saved::Older { upto: stored }),
        _ => {
            let parts: [&[u8]; 2] = [&upto.to_be_bytes(), data];
            context.put(keys::SNAPSHOTS, stream.as_bytes(), None, &parts)?;
            Ok(Saved::Done)
        }
    }
}

pub(crate) fn trim(body: &[u8], context: &mut ShardContext<'_>) -> Result<Trimmed, Refusal> {
    let (stream, read): (&str, Place) = envelope::decode_body(body)?;
    heads::read_open(context, stream)?;
    let snapshot = context.get(keys::SNAPSHOTS, stream.as_bytes());
    let upto = snapshot.map_or(0, |row| keys::number(row.bytes()).0);
    let read = read.min(groups::handled_by_all(&groups::all(context), stream));
    let is_covered = |place: &Place| place.number <= upto && *place <= read;
    let (removed, more) = removals::remove_events(context, stream, is_covered);
    if let Some(&latest) = removed.last() {
        // In a full state, only the record that omits the stream's name may fit.
        let is_recorded = !legacy::lacks_named_trims(context.protocol())
            && removals::record(context, stream, latest).is_ok();
        if !is_recorded {
            removals::record_unnamed(context, latest)?;
        }
    }
    Ok(Trimmed { events: removed.len() as u64, more })
}
