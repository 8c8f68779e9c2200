//! Reads the keys of an etcd key space at a revision, one *page* at a time.
//!
//! The table `KEYS` has the newest version of each key, and `VERSIONS` has all versions in the
//! order of their writes. A key is *live* unless it is deleted. A *meter* counts the rows that a
//! read examines, and ends the page at a limit, so that no read blocks writers for long.

use bytes::Bytes;
use quorate_shard::limits::PAGE_BYTES_MAX;
use quorate_shard::{Count, RowView, ShardView};

use crate::etcd::meter::{Meter, PAGE_ROWS_MAX};
use crate::etcd::protocol::{KeyRange, KeyValue, PAIR_BYTES, Page, Place, Range, SortBy};
use crate::etcd::rows::{KEYS, Stored, VERSIONS, Version, encode_place};

/// The most writes that `count` goes through to derive the number of keys at an earlier revision
/// from the present number. Beyond this, it leaves the work to a scan. Reading this many writes in
/// order takes about a millisecond.
const LATER_VERSIONS_MAX: usize = 4 * PAGE_ROWS_MAX;

/// Returns the newest version of a key, which may be a tombstone.
pub(crate) fn newest(view: ShardView<'_>, key: &[u8]) -> Option<Version> {
    view.get(KEYS, key).map(|row| Version::decode(row.bytes()))
}

/// Returns the newest version of each key in a range, including tombstones.
pub(crate) fn newest_of<'a: 'k, 'k>(
    view: ShardView<'a>,
    keys: KeyRange<'k>,
) -> impl Iterator<Item = (&'k [u8], Version)> + use<'a, 'k> {
    // As in etcd, an empty `end` selects only `keys.key`. Look that key up directly, which is
    // faster than iterating over a range.
    let one = keys.end.is_empty().then(|| Some((keys.key, newest(view, keys.key)?))).flatten();
    let (from, to) = keys.bounds();
    let many = (!keys.end.is_empty()).then(|| view.range(KEYS, from, to)).into_iter().flatten();
    one.into_iter().chain(many.map(|(key, row)| (key, Version::decode(row.bytes()))))
}

/// Returns the version that a key had at `revision`, or `None` if the key did not exist then.
/// `revision` must not be compacted.
///
/// Each version links to earlier ones, so this walks back from `version`. `meter` counts the rows
/// that it visits.
pub(crate) fn live_at(
    view: ShardView<'_>,
    mut version: Version,
    revision: i64,
    meter: &mut Meter,
) -> Option<Version> {
    while version.place.revision > revision {
        meter.count_row();
        let next = if version.far.revision > revision { version.far } else { version.previous };
        // `far` skips many versions at once, and `previous` only one. If the row at `next` is
        // missing, it was the record of a delete: compaction removes no other version that this
        // walk can reach. The key then did not exist.
        version = Stored::at(view, next)?.version;
    }
    version.is_live().then_some(version)
}

/// Returns the pair of a version. Only a corrupt checkpoint can lack its row.
pub(crate) fn pair(view: ShardView<'_>, version: &Version) -> Option<KeyValue> {
    Stored::at(view, version.place).map(|stored| stored.pair())
}

/// Reads the keys of `range` at `revision`, which must not be compacted.
///
/// The result may be only a part, with the key at which to continue. It ends when its key-value
/// pairs reach `bytes_max`, or when `meter` has counted its limit of visited rows. That limit keeps
/// a read from blocking writers for long.
pub(crate) fn scan(
    view: ShardView<'_>,
    range: &Range<'_>,
    revision: i64,
    bytes_max: usize,
    meter: &mut Meter,
) -> Page {
    scan_until(view, range, revision, (bytes_max, u64::MAX), meter)
}

/// Reads one page of `range` for a query. Like [`scan`], but where possible, it counts the keys
/// beyond the range's limit without visiting them.
///
/// etcd reports with every page how many keys the rest of the range has. Visiting them all for each
/// page would make a paged read of a long list slow.
pub(crate) fn page(view: ShardView<'_>, range: &Range<'_>, revision: i64) -> Page {
    let (meter, plain) = (&mut Meter::page(), Range::new(range.keys));
    // The result is simply the first `limit` keys if the range has no filter on revisions, needs no
    // sorting, and is more than a single key. The scan can then stop after these keys.
    let takes_first_keys = (range.created, range.modified) == (plain.created, plain.modified)
        && (range.is_in_key_order() || range.limit == 0)
        && !range.keys.end.is_empty();
    let matched_max = if takes_first_keys { range.limit } else { u64::MAX };
    let mut page = scan_until(view, range, revision, (PAGE_BYTES_MAX, matched_max), meter);
    // If the scan has stopped at `limit`, the remaining keys only need counting. `count` returns
    // `None` if too many writes follow `revision`. Then scan the keys with a limit of 0, which
    // counts them but returns no pairs.
    if let Some(key) = page.next.take_if(|_| page.matched == matched_max) {
        let keys = KeyRange { key: &key, ..range.keys };
        let rest = count(view, keys, revision).unwrap_or_else(|| {
            scan(view, &Range { keys, limit: 0, ..*range }, revision, PAGE_BYTES_MAX, meter)
        });
        page.count += rest.count;
        // Without a filter, every counted key matches.
        (page.matched, page.next) = (page.count, rest.next);
    }
    page
}

/// Updates a CRC-32 with `pairs`, for etcd's `HashKV`. Operators compare the result between nodes,
/// which may run different builds, so the hashed bytes must not change.
pub(crate) fn continue_crc(crc: u32, pairs: &[KeyValue]) -> u32 {
    // Hashing one long buffer is several times faster than hashing many short pieces.
    let mut bytes = Vec::with_capacity(pairs.iter().map(KeyValue::bytes).sum());
    for pair in pairs {
        let numbers =
            [pair.key.len() as i64, pair.created, pair.modified, pair.version, pair.lease];
        bytes.extend_from_slice(numbers.map(i64::to_be_bytes).as_flattened());
        bytes.extend_from_slice(&pair.key);
        bytes.extend_from_slice(&pair.value);
    }
    let mut hasher = crc32fast::Hasher::new_with_initial(crc);
    hasher.update(&bytes);
    hasher.finalize()
}

/// Counts the keys of a range that were live at `revision`, without returning any pairs.
///
/// It counts the keys that are live now, and then undoes the creations and deletes since
/// `revision`. Returns `None` if there are so many later writes that a scan is faster.
fn count(view: ShardView<'_>, keys: KeyRange<'_>, revision: i64) -> Option<Page> {
    let is_live = |row: RowView<'_>| Version::decode(row.bytes()).is_live();
    // Count one page of the keys that are live now. `next` is the first key beyond that page.
    let Count { rows, next, .. } = view.count(KEYS, keys.bounds(), is_live, PAGE_ROWS_MAX);
    let was_counted = |key| keys.contains(key) && next.is_none_or(|next| key < next);
    // Go through the writes after `revision`, but through no more than a scan would visit keys.
    let mut later = Stored::from(view, Place::first(revision + 1));
    let mut count = rows as i64;
    for stored in later.by_ref().take(rows.min(LATER_VERSIONS_MAX)) {
        // A key's version number is 0 for a delete, so the key existed before, and 1 for a
        // creation, so it did not.
        match stored.version.count {
            0 if was_counted(stored.key()) => count += 1,
            1 if was_counted(stored.key()) => count -= 1,
            _ => {}
        }
    }
    let next = next.map(Bytes::copy_from_slice);
    // The count is right only if no later write is left over.
    let count = u64::try_from(count).ok().filter(|_| later.next().is_none())?;
    Some(Page { count, next, ..Page::default() })
}

/// Reads the keys of `range` at `revision` like [`scan`], with one more limit: `matched_max` keys
/// that pass the range's filters on revisions.
///
/// It also stops when the result reaches `bytes_max`, or `meter` has counted too many visited rows.
/// The page's `next` is then the key at which to continue.
fn scan_until(
    view: ShardView<'_>,
    range: &Range<'_>,
    revision: i64,
    (bytes_max, matched_max): (usize, u64),
    meter: &mut Meter,
) -> Page {
    let is_within = |(least, greatest), number| least <= number && number <= greatest;
    let sorts_values = range.sort_by == SortBy::Value;
    // The most pairs to collect. In any order but that of the keys, the first `limit` pairs are
    // known only after sorting, so collect all.
    let taken_max =
        if range.is_in_key_order() || range.limit == 0 { range.limit } else { u64::MAX };
    // `places` lists the rows of `VERSIONS` whose values are needed, to fetch them together.
    let (mut page, mut places, mut bytes) = (Page::default(), Vec::new(), 0);
    for (key, newest) in newest_of(view, range.keys) {
        if meter.is_spent() || bytes >= bytes_max || page.matched == matched_max {
            page.next = Some(Bytes::copy_from_slice(key));
            break;
        }
        meter.count_row();
        let Some(version) = live_at(view, newest, revision, meter) else { continue };
        page.count += 1;
        if !is_within(range.created, version.created)
            || !is_within(range.modified, version.place.revision)
        {
            continue;
        }
        page.matched += 1;
        // Beyond the limit, keys are only counted.
        if page.matched > taken_max {
            continue;
        }
        let mut taken_bytes = PAIR_BYTES + key.len();
        if range.with_values || sorts_values {
            taken_bytes += version.value_bytes as usize;
            places.push(encode_place(version.place));
        } else {
            page.pairs.push(version.pair(Bytes::copy_from_slice(key), Bytes::new()));
        }
        bytes += taken_bytes;
        meter.count_bytes(if sorts_values { taken_bytes } else { key.len() });
    }
    // Fetch the values. `flatten` skips a missing row, which only a corrupt checkpoint can cause.
    page.pairs.reserve(places.len());
    page.pairs
        .extend(view.get_many(VERSIONS, &places).flatten().map(|row| Stored::new(row).pair()));
    // Sort the pairs, and apply the limit.
    range.arrange(&mut page.pairs);
    page
}
