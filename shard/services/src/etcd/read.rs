//! Reads keys at a revision.

use bytes::Bytes;
use quorate_shard::ShardView;

use crate::etcd::meter::Meter;
use crate::etcd::protocol::{KeyRange, KeyValue, Page, Range, SortBy};
use crate::etcd::rows::{KEYS, Stored, Version};

/// Returns the newest version of a key, which may be a tombstone.
pub(crate) fn newest(view: ShardView<'_>, key: &[u8]) -> Option<Version> {
    view.get(KEYS, key).map(|row| Version::decode(row.bytes()))
}

/// Returns the newest version of each key in a range, including tombstones.
pub(crate) fn newest_of<'a: 'k, 'k>(
    view: ShardView<'a>,
    keys: KeyRange<'k>,
) -> impl Iterator<Item = (&'k [u8], Version)> + use<'a, 'k> {
    // A lookup is faster than a range.
    let one = keys.end.is_empty().then(|| Some((keys.key, newest(view, keys.key)?))).flatten();
    let (from, to) = keys.bounds();
    let many = (!keys.end.is_empty()).then(|| view.range(KEYS, from, to)).into_iter().flatten();
    one.into_iter().chain(many.map(|(key, row)| (key, Version::decode(row.bytes()))))
}

/// Follows a key from `version` back to the one at a readable `revision`, if it was live then.
pub(crate) fn live_at(
    view: ShardView<'_>,
    mut version: Version,
    revision: i64,
    meter: &mut Meter,
) -> Option<Version> {
    while version.place.revision > revision {
        meter.count_row();
        let next = if version.far.revision > revision { version.far } else { version.previous };
        // Of the versions that a readable revision leads to, the sweep removes only tombstones.
        version = Stored::at(view, next)?.version;
    }
    version.is_live().then_some(version)
}

/// Returns the pair of a version. Only a corrupt checkpoint can lack its row.
pub(crate) fn pair(view: ShardView<'_>, version: &Version) -> Option<KeyValue> {
    Stored::at(view, version.place).map(|stored| stored.pair())
}

/// Executes a range at a readable `revision`, until the meter is spent or it has taken `bytes_max`.
pub(crate) fn scan(
    view: ShardView<'_>,
    range: &Range<'_>,
    revision: i64,
    bytes_max: usize,
    meter: &mut Meter,
) -> Page {
    let is_within = |(least, greatest), number| least <= number && number <= greatest;
    let sorts_values = range.sort_by == SortBy::Value;
    let taken_max =
        if range.is_in_key_order() || range.limit == 0 { range.limit } else { u64::MAX };
    let (mut page, mut bytes) = (Page::default(), 0);
    for (key, newest) in newest_of(view, range.keys) {
        if meter.is_spent() || bytes >= bytes_max {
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
        if page.matched > taken_max {
            continue;
        }
        let taken = match range.with_values || sorts_values {
            true => pair(view, &version),
            false => Some(version.pair(Bytes::copy_from_slice(key), Bytes::new())),
        };
        let Some(taken) = taken else { continue };
        bytes += taken.bytes();
        meter.count_bytes(if sorts_values { taken.bytes() } else { key.len() });
        page.pairs.push(taken);
    }
    range.arrange(&mut page.pairs);
    page
}
