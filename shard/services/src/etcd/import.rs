//! Executes the steps of an [`Import`]. Until the last one, the key space has no head.

use std::ops::Bound::{Included, Unbounded};

use bytes::Buf as _;
use quorate_shard::{Refusal, ShardContext, ShardView};

use crate::etcd::head::{HEAD_KEY, Head};
use crate::etcd::limits::KEY_BYTES_MAX;
use crate::etcd::protocol::import::{ITEMS_MAX, Import};
use crate::etcd::protocol::{Failure, KeyValue, Place};
use crate::etcd::read::newest;
use crate::etcd::rows::{ATTACHED, KEYS, LEASES, META, Stored, VERSIONS, Version, encode_place};
use crate::etcd::writer::attachment;
use crate::etcd::{leases, parts};

pub(crate) const IMPORT_KEY: &[u8] = b"import";

/// The greatest number that JSON keeps exactly.
const REVISION_MAX: i64 = 1 << 53;

/// Fails while the key space is being imported.
pub(crate) fn check_open(view: ShardView<'_>) -> Result<(), Failure> {
    view.get(META, IMPORT_KEY).map_or(Ok(()), |_| Err(Failure::Importing))
}

/// Returns whether the step is complete.
pub(crate) fn apply(
    context: &mut ShardContext<'_>,
    run: u64,
    step: Import,
) -> Result<bool, Refusal> {
    let current = context.get(META, IMPORT_KEY).map(|row| row.bytes().get_u64());
    let is_used = context.get(META, HEAD_KEY).is_some() || !context.view().is_empty(LEASES);
    match step {
        Import::Begin if current.is_none() && is_used => return Err(Failure::InUse.into()),
        Import::Begin => context.put(META, IMPORT_KEY, None, &[&run.to_be_bytes()])?,
        _ if current != Some(run) => return Err(Failure::Superseded.into()),
        Import::Keys(pairs) => pairs.0.iter().try_for_each(|pair| replace(context, pair))?,
        Import::StagedKey(pair) => {
            let value = parts::join(context, run, &pair.value)?.into();
            replace(context, &KeyValue { value, ..pair })?;
        }
        Import::Leases(all) => {
            all.0.into_iter().try_for_each(|(id, ttl)| leases::import(context, id, ttl))?
        }
        Import::Finish(revision) => finish(context, revision)?,
        Import::Abort => {
            let tables = [KEYS, VERSIONS, ATTACHED, LEASES, META];
            return Ok(!tables.iter().any(|table| context.remove_prefix(*table, &[], ITEMS_MAX).1));
        }
    }
    Ok(true)
}

fn replace(context: &mut ShardContext<'_>, pair: &KeyValue) -> Result<(), Refusal> {
    let KeyValue { key, value, created, modified, version: count, lease } = pair;
    let is_valid = match count {
        0 => (*created, *lease, value.len()) == (0, 0, 0) && *modified >= 0,
        _ => (1..=*modified).contains(created) && (1..=REVISION_MAX).contains(count),
    };
    if !is_valid || *modified > REVISION_MAX || !(1..=KEY_BYTES_MAX).contains(&key.len()) {
        return Err(Refusal::malformed("an imported key is invalid"));
    }
    if let Some(before) = newest(context.view(), key) {
        context.remove(KEYS, key);
        context.remove(VERSIONS, &encode_place(before.place));
        context.remove(ATTACHED, &attachment(before.lease, key));
    }
    if *modified == 0 {
        return Ok(());
    }
    let last = last_place(context.view(), *modified).filter(|it| it.revision == *modified);
    let number = last.map_or(0, |it| u64::from(it.number) + 1);
    Refusal::at_most("number of keys in a revision", number, u64::from(u32::MAX - 1))?;
    let version = Version {
        place: Place { revision: *modified, number: number as u32 },
        created: *created,
        count: *count,
        lease: *lease,
        key_bytes: key.len() as u16,
        value_bytes: value.len() as u32,
        ..Version::default()
    };
    let row = version.encode();
    context.put(VERSIONS, &encode_place(version.place), None, &[&row, key, value])?;
    if *lease != 0 {
        context.put(ATTACHED, &attachment(*lease, key), None, &[])?;
    }
    context.put(KEYS, key, None, &[&row])
}

/// Returns the place of the last version up to `revision`.
fn last_place(view: ShardView<'_>, revision: i64) -> Option<Place> {
    let end = encode_place(Place { revision, number: u32::MAX });
    let (_, row) = view.range(VERSIONS, Unbounded, Included(&end)).next_back()?;
    Some(Stored::new(row).version.place)
}

fn finish(context: &mut ShardContext<'_>, revision: i64) -> Result<(), Refusal> {
    let newest = last_place(context.view(), REVISION_MAX).map_or(1, |place| place.revision);
    if !(newest..=REVISION_MAX).contains(&revision) {
        return Err(Refusal::malformed("the last revision of the import is out of range"));
    }
    let versions = Stored::from(context.view(), Place::first(1)).map(|stored| stored.version);
    let history_bytes = versions.filter(|it| !it.is_live()).map(|it| it.cost()).sum();
    let head = Head { revision, compacted: revision, history_bytes, ..Head::EMPTY };
    context.remove(META, IMPORT_KEY);
    // Only this write can fail for lack of space. It must precede the revision jump, which a
    // rollback would not undo.
    head.store(context)?;
    // Raise the namespace's own revision too, because a restore or a removal derives the next
    // revision floor from it.
    context.jump_to(revision as u64);
    Head { floor: context.revision_floor(), ..head }.store(context)?;
    leases::start_imported(context)
}
