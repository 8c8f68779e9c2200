//! Cuts a fenced namespace into pages, and checks the pages that arrive.

use std::ops::Bound;

use bytes::Bytes;

use super::action::{Cursor, PAGE_PIECES_MAX, Page, Piece};
use crate::extension::extensions::Extensions;
use crate::limits::KEY_BYTES_MAX;
use crate::rows::mark::Mark;
use crate::rows::row::{HEADER_BYTES, Row};
use crate::rows::table::VALUE_TABLE;
use crate::store::changes::{Change, ChangeList, Written};
use crate::store::jumps::Jumps;
use crate::store::layout::{self, CHANGES, Part, StoredChange, TABLE_MAX};
use crate::store::routing::placement::Placement;
use crate::store::rules_version;
use crate::store::shard::{ShardState, row_cost};
use crate::{Refusal, legacy};

/// The highest counter or time in a page. No valid one is close to overflowing.
const NUMBER_MAX: u64 = u64::MAX / 4;

/// The key of the pair that carries the jumps of a namespace. It sorts after all others, because a
/// restore can add a jump in the middle of a move.
const JUMPS_KEY: &[u8] = &[u8::MAX; 10];

/// Returns the pieces from `at` on, and whether they are the last.
pub(super) fn cut(state: &ShardState, at: &Cursor, bytes_max: usize) -> (Vec<Piece>, bool) {
    let (mut pieces, mut room) = (Vec::new(), bytes_max);
    let mut offset = usize::try_from(at.offset).unwrap_or(usize::MAX);
    for (key, value) in pairs_from(state, &at.key) {
        if room == 0 || pieces.len() == PAGE_PIECES_MAX {
            return (pieces, false);
        }
        let rest = value.slice(std::mem::take(&mut offset).min(value.len())..);
        let is_complete = rest.len() <= room;
        let value = rest.slice(..rest.len().min(room));
        room = room.saturating_sub(key.len() + value.len());
        pieces.push(Piece { key, value, is_complete });
        if !is_complete {
            return (pieces, false);
        }
    }
    (pieces, true)
}

/// Returns the rows, changes and jumps whose keys are at least `from`, in their stored form.
fn pairs_from<'a>(state: &'a ShardState, from: &'a [u8]) -> impl Iterator<Item = (Bytes, Bytes)> {
    let (first_table, first_key) = from.split_first().unwrap_or((&0, &[]));
    let rows = (*first_table..=TABLE_MAX).flat_map(move |table| {
        let start = if table == *first_table { first_key } else { &[] };
        let rows = state.range(table, Bound::Included(start), Bound::Unbounded);
        rows.map(move |row| (part_key(table, row.key()), row.clone().into_stored()))
    });
    let changes = (state.changes.first()..).zip(state.changes.iter());
    let changes = changes.filter_map(move |(number, change)| {
        let key = part_key(CHANGES, &number.to_be_bytes());
        (key[..] >= *from).then(|| (key, layout::encode_change(change).into()))
    });
    let jumps = (Bytes::from_static(JUMPS_KEY), Bytes::from(state.jumps.encode()));
    let has_jumps = !jumps.1.is_empty() && JUMPS_KEY >= from;
    rows.chain(changes).chain(has_jumps.then_some(jumps))
}

fn part_key(table: u8, key: &[u8]) -> Bytes {
    [&[table], key].concat().into()
}

/// The contents of a valid page.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) rows: Vec<(u8, Row)>,
    pub(super) changes: Vec<Change>,
    /// Only the last page has them.
    pub(super) jumps: Option<Jumps>,
    pub(super) next_key: Bytes,
    pub(super) partial: Bytes,
    /// The bytes charged for the rows, the changes and `partial`.
    pub(super) bytes: u64,
}

/// Checks a page as a restore would, so that the checkpoints of the target stay readable.
///
/// The page continues `placement` and `changes`, in a namespace at `revision`. `protocol` is the
/// version of the target.
pub(super) fn check(
    page: &Page,
    placement: &Placement,
    (revision, changes): (u64, &ChangeList),
    extensions: &Extensions,
    protocol: u8,
) -> Result<Contents, Refusal> {
    let numbers = [page.epoch, page.fenced_at.as_ms(), page.revision, page.first_change];
    require(numbers.iter().all(|number| *number <= NUMBER_MAX))?;
    require(revision > 0 && changes.compacted() <= revision)?;
    let mut contents = Contents::default();
    let (mut next_key, mut value) = (placement.next_key.to_vec(), placement.partial.to_vec());
    let (mut next_number, mut newest) = (changes.next_number(), changes.newest_revision());
    for piece in &page.pieces.0 {
        let key = &piece.key[..];
        require(if value.is_empty() { key >= &next_key[..] } else { key == next_key })?;
        require(key.len() <= 1 + KEY_BYTES_MAX)?;
        value.extend_from_slice(&piece.value);
        next_key = key.to_vec();
        if !piece.is_complete {
            continue;
        }
        match layout::parse_part(key) {
            Some(Part::Row { table, key }) => {
                let row = row(table, key, &value, extensions)?;
                require(table != rules_version::TABLE || has_known_rules(&row, extensions))?;
                contents.bytes += row_cost(&row);
                contents.rows.push((table, row));
            }
            Some(Part::Change { number }) => {
                let change = change(&value, extensions)?;
                require(number == next_number && (newest..=revision).contains(&change.revision))?;
                (next_number, newest) = (number + 1, change.revision);
                contents.bytes += change.cost();
                contents.changes.push(change);
            }
            None if key == JUMPS_KEY && !legacy::lacks_jumps(protocol) => {
                let jumps = Jumps::decode(&value).ok_or_else(invalid)?;
                require(page.is_last && page.revision >= revision.max(jumps.floor()))?;
                contents.jumps = Some(jumps);
            }
            Some(Part::Head) | None => return Err(invalid()),
        }
        // The smallest key that follows.
        next_key.push(0);
        value.clear();
    }
    require(value.is_empty() || !page.is_last)?;
    contents.bytes += value.len() as u64;
    (contents.next_key, contents.partial) = (next_key.into(), Bytes::copy_from_slice(&value));
    Ok(contents)
}

fn row(table: u8, key: &[u8], stored: &[u8], extensions: &Extensions) -> Result<Row, Refusal> {
    require(table != VALUE_TABLE)?;
    let extension = extensions.of_table(table).ok_or_else(invalid)?;
    let bytes = stored.get(HEADER_BYTES..).ok_or_else(invalid)?;
    require(extension.check_row(table, key, bytes).is_ok())?;
    Ok(Row::new(key, stored))
}

fn has_known_rules(row: &Row, extensions: &Extensions) -> bool {
    extensions.rules.check_version(rules_version::active(Some(row.view()))).is_ok()
}

fn change(value: &[u8], extensions: &Extensions) -> Result<Change, Refusal> {
    let StoredChange { revision, table, key, row: stored } =
        layout::decode_change(value).ok_or_else(invalid)?;
    let written = match stored {
        Some(stored) => Written::Put(row(table, key, stored, extensions)?),
        None => Written::Removed(key.into()),
    };
    Ok(Change { revision, table, written, mark: Mark::NEW })
}

pub(super) fn require(is_valid: bool) -> Result<(), Refusal> {
    if is_valid { Ok(()) } else { Err(invalid()) }
}

fn invalid() -> Refusal {
    // This text is hashed into the history and must not change.
    Refusal::malformed("it is not a valid page of a namespace")
}
