//! The event store's tables and their row formats.
//!
//! ```text
//! table          key                              row
//! STREAMS        stream                           Head, MessagePack
//! EVENTS         stream 0 number                  revision, data; or, if the revision's top bit is
//!                                                 set: revision, time, type 0 data
//! SNAPSHOTS      stream                           number of the last event in it, data
//! FEED           revision                         number of the first event of the append, stream
//! BY_STATUS      status 0 since stream            nothing
//! BY_LABEL       label 0 value 0 stream           nothing
//! LABEL_VALUES   label 0 value                    number of streams
//! TRIMMED        "."                              newest removed event that REMOVALS lacks:
//!                                                 revision, number
//!                partition, one byte              the same for one partition, from protocol 6
//! REMOVALS       sequence number                  revision of the removal; revision and number of
//!                                                 the newest removed event; stream
//! PURGES         stream                           nothing; due when more events are to be removed
//! ARCHIVE_QUEUE  revision of last event, stream   revision of the closing; due when its lease ends
//! GROUPS         group                            GroupRow, MessagePack; due when a lease ends
//! ```
//!
//! Numbers are eight bytes, big-endian, so keys sort numerically. Names contain no NUL character,
//! so a zero byte delimits them.

use quorate_replicator::LogTime;
use quorate_shard::{Refusal, RowView, Table, envelope};

use crate::events::limits::{LEASE_MS_MAX, LEASE_MS_MIN, NAME_BYTES_MAX};
use crate::events::{Event, Head, Place, Snapshot};

pub(crate) const REMOVALS: u8 = 14;
pub(crate) const PURGES: u8 = 15;
pub(crate) const ARCHIVE_QUEUE: u8 = 16;
pub(crate) const GROUPS: u8 = 17;
pub(crate) const STREAMS: u8 = 30;
pub(crate) const EVENTS: u8 = 31;
pub(crate) const SNAPSHOTS: u8 = 32;
pub(crate) const FEED: u8 = 33;
pub(crate) const BY_STATUS: u8 = 34;
pub(crate) const BY_LABEL: u8 = 35;
pub(crate) const LABEL_VALUES: u8 = 36;
pub(crate) const TRIMMED: u8 = 37;

pub(crate) const TABLES: &[Table] = &[
    Table::new(STREAMS),
    Table::new(EVENTS),
    Table::new(SNAPSHOTS),
    Table::new(FEED),
    Table::new(BY_STATUS),
    Table::new(BY_LABEL),
    Table::new(LABEL_VALUES),
    Table::new(TRIMMED).disposable(),
    Table::new(REMOVALS).disposable(),
    Table::new(PURGES),
    Table::new(ARCHIVE_QUEUE),
    Table::new(GROUPS),
];

/// The key of [`TRIMMED`] for all partitions. Its row is no larger than the smallest event, so
/// trimming always frees enough space for it. The key is stored and must not change.
pub(crate) const LATEST: &[u8] = b".";

/// Upper bound for stored numbers. A valid counter is never close to overflowing.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// Set in the revision of an event's row if a time and a type follow.
pub(crate) const TIMED: u64 = 1 << 63;

/// Returns a key made of `name`, a zero byte and `rest`.
pub(crate) fn named(name: &str, rest: &[u8]) -> Vec<u8> {
    [name.as_bytes(), &[0], rest].concat()
}

pub(crate) fn event_key(stream: &str, number: u64) -> Vec<u8> {
    named(stream, &number.to_be_bytes())
}

pub(crate) fn status_key(status: &str, since: LogTime, stream: &str) -> Vec<u8> {
    named(status, &[&since.as_ms().to_be_bytes(), stream.as_bytes()].concat())
}

pub(crate) fn label_key(label: &str, value: &str, stream: &str) -> Vec<u8> {
    named(label, &named(value, stream.as_bytes()))
}

/// Returns the leading number of a row or key suffix, and the remaining bytes.
pub(crate) fn number(row: &[u8]) -> (u64, &[u8]) {
    let (number, rest) = row.split_first_chunk().expect("checked when it was restored");
    (u64::from_be_bytes(*number), rest)
}

pub(crate) fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).expect("checked when it was restored")
}

pub(crate) fn event((key, row): (&[u8], RowView<'_>)) -> Event {
    let Place { revision, number: event_number } = event_place((key, row));
    let (marked_revision, mut data) = number(row.bytes());
    let (mut time_ms, mut event_type) = (None, None);
    if marked_revision & TIMED != 0 {
        let (time, rest) = number(data);
        let (name, rest) = split_name(rest).expect("checked when it was restored");
        time_ms = Some(time);
        event_type = (!name.is_empty()).then(|| text(name).to_owned());
        data = rest;
    }
    let data = row.to_bytes().slice(row.bytes().len() - data.len()..);
    Event { number: event_number, revision, data, time_ms, event_type }
}

pub(crate) fn event_place((key, row): (&[u8], RowView<'_>)) -> Place {
    Place { revision: number(row.bytes()).0 & !TIMED, number: number(&key[key.len() - 8..]).0 }
}

pub(crate) fn head(row: Option<RowView<'_>>) -> Head {
    row.map_or_else(Head::default, |row| {
        envelope::decode_body(row.bytes()).expect("checked when it was restored")
    })
}

pub(crate) fn snapshot(row: RowView<'_>) -> Snapshot {
    Snapshot { upto: number(row.bytes()).0, data: row.to_bytes().slice(8..) }
}

/// Returns the leading position of a row, and the remaining bytes.
pub(crate) fn place(row: &[u8]) -> (Place, &[u8]) {
    let (revision, rest) = number(row);
    let (number, rest) = number(rest);
    (Place { revision, number }, rest)
}

pub(crate) fn check_lease(lease_ms: u64) -> Result<(), Refusal> {
    // These texts are hashed into the history and must not change.
    if lease_ms < LEASE_MS_MIN {
        return Err(Refusal::malformed("a lease is shorter than one second"));
    }
    Refusal::at_most("number of milliseconds of a lease", lease_ms, LEASE_MS_MAX)
}

/// Checks that `name` has a valid length and no NUL character.
pub(crate) fn check_name(name: &str) -> Result<(), Refusal> {
    // These texts are hashed into the history and must not change.
    match name.len() {
        0 => Err(Refusal::malformed("a name is empty")),
        1..=NAME_BYTES_MAX if name.contains('\0') => {
            Err(Refusal::malformed("a name holds a zero character"))
        }
        1..=NAME_BYTES_MAX => Ok(()),
        bytes => Refusal::at_most("number of bytes of a name", bytes as u64, NAME_BYTES_MAX as u64),
    }
}

/// Checks that the functions above can decode a row from a checkpoint.
pub(crate) fn check_row(table: u8, key: &[u8], row: &[u8]) -> Option<()> {
    let empty = |rest: &[u8]| rest.is_empty().then_some(());
    match table {
        STREAMS => {
            read_name(key)?;
            let head: Head = envelope::decode_body(row).ok()?;
            (head.last <= NUMBER_MAX).then_some(())
        }
        EVENTS => {
            empty(read_number(read_named(key)?)?)?;
            let (revision, rest) = row.split_first_chunk()?;
            if u64::from_be_bytes(*revision) & TIMED == 0 {
                return Some(());
            }
            let (event_type, _) = split_name(read_number(rest)?)?;
            if event_type.is_empty() { Some(()) } else { read_name(event_type) }
        }
        SNAPSHOTS => {
            read_name(key)?;
            read_number(row).map(drop)
        }
        FEED => {
            empty(read_number(key)?)?;
            read_name(read_number(row)?)
        }
        BY_STATUS => {
            read_name(read_number(read_named(key)?)?)?;
            empty(row)
        }
        BY_LABEL => {
            read_name(read_named(read_named(key)?)?)?;
            empty(row)
        }
        LABEL_VALUES => {
            read_name(read_named(key)?)?;
            empty(read_number(row)?)
        }
        REMOVALS => {
            empty(read_number(key)?)?;
            read_name(read_number(read_number(read_number(row)?)?)?)
        }
        PURGES => {
            read_name(key)?;
            empty(row)
        }
        ARCHIVE_QUEUE => {
            read_name(read_number(key)?)?;
            empty(read_number(row)?)
        }
        // The extension decodes the row.
        GROUPS => read_name(key),
        _ => empty(read_number(read_number(row)?)?),
    }
}

fn read_name(bytes: &[u8]) -> Option<()> {
    check_name(str::from_utf8(bytes).ok()?).ok()
}

/// Validates the leading name of a key and returns the rest.
fn read_named(key: &[u8]) -> Option<&[u8]> {
    let (name, rest) = split_name(key)?;
    read_name(name)?;
    Some(rest)
}

/// Splits at the first zero byte, which belongs to neither part.
fn split_name(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|byte| *byte == 0)?;
    Some((&bytes[..end], &bytes[end + 1..]))
}

/// Validates a leading number and returns the rest.
fn read_number(bytes: &[u8]) -> Option<&[u8]> {
    let (number, rest) = bytes.split_first_chunk()?;
    (u64::from_be_bytes(*number) <= NUMBER_MAX).then_some(rest)
}
