//! Stores the [maps](super::Map) of a value apart from its other fields.
//!
//! In the plain encoding, a map leaves its number among the fields. Serde passes nothing but data
//! to a map, so it reaches the checkpoint through thread-local variables.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::set_aside::Scope;
use super::encoding::{Echo, Encoding, decode_nested};
use super::tree::{self, Node};
use crate::limits::{ENTRY_BYTES_MAX, STORED_DEPTH_MAX};

/// A longer key is stored as its hash, because the keys of a checkpoint are limited.
const UNHASHED_KEY_BYTES_MAX: usize = 32;

/// Precedes a hashed key, which is then longer than any other.
const HASHED: u8 = 0xc1;

/// The pairs of a value in a checkpoint. Each key begins with the number of its map, as `u32 BE`.
pub(super) type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The key and the value of a pair.
pub(super) type Encoded = (Vec<u8>, Vec<u8>);

/// Receives the old and the new form of an entry that may have changed.
type Visit<'a> = &'a mut dyn FnMut(Option<&dyn Entry>, Option<&dyn Entry>);

thread_local! {
    static SET_ASIDE: RefCell<Option<Vec<Arc<dyn Frozen>>>> = const { RefCell::new(None) };
    static RESTORING: RefCell<Option<Arc<Pairs>>> = const { RefCell::new(None) };
}

/// A map as it was when a checkpoint began.
pub(super) trait Frozen: Any + Send + Sync {
    fn for_each(&self, visit: &mut dyn FnMut(&dyn Entry));

    /// Visits the entries that may differ from those of `old`, if that has the same type.
    fn compare(&self, old: &dyn Frozen, visit: Visit<'_>) -> Option<()>;
}

impl<K, V> Frozen for Node<K, V>
where
    K: Ord + Serialize + Send + Sync + 'static,
    V: Serialize + Send + Sync + 'static,
{
    fn for_each(&self, visit: &mut dyn FnMut(&dyn Entry)) {
        self.all().for_each(|entry| visit(entry));
    }

    fn compare(&self, old: &dyn Frozen, visit: Visit<'_>) -> Option<()> {
        let old = (old as &dyn Any).downcast_ref()?;
        tree::compare(old, self, |old, new| visit(old.map(|it| it as _), new.map(|it| it as _)));
        Some(())
    }
}

/// Visits the entries that may differ between two maps, either of which may be absent.
pub(super) fn compare([old, new]: [Option<&dyn Frozen>; 2], visit: Visit<'_>) {
    if old.zip(new).and_then(|(old, new)| new.compare(old, visit)).is_none() {
        old.into_iter().for_each(|old| old.for_each(&mut |entry| visit(Some(entry), None)));
        new.into_iter().for_each(|new| new.for_each(&mut |entry| visit(None, Some(entry))));
    }
}

/// An entry of a map, whatever its type.
pub(super) trait Entry {
    /// Returns its pair, without the number of its map. The error continues a sentence.
    fn encode(&self, encoding: Encoding, echo: Echo<'_>) -> Result<Encoded, String>;
}

impl<K: Serialize, V: Serialize> Entry for (K, V) {
    fn encode(&self, encoding: Encoding, echo: Echo<'_>) -> Result<Encoded, String> {
        // Release c047a83a has stored larger entries, which must still be restored.
        let bytes_max = if encoding == Encoding::Plain { usize::MAX } else { ENTRY_BYTES_MAX };
        let value = encoding.encode_with(self, bytes_max, echo)?;
        let key = encoding.encode_with(&self.0, bytes_max, echo)?;
        if key.len() <= UNHASHED_KEY_BYTES_MAX {
            return Ok((key, value));
        }
        Ok(([&[HASHED], &blake3::hash(&key).as_bytes()[..]].concat(), value))
    }
}

/// Calls `encode`, and returns the maps that it has met. They are numbered from 1.
pub(super) fn collecting<T>(encode: impl FnOnce() -> T) -> (T, Vec<Arc<dyn Frozen>>) {
    let _scope = Scope::enter(&SET_ASIDE, Some(Vec::new()));
    (encode(), SET_ASIDE.take().unwrap_or_default())
}

/// Passes a map to [`collecting`], and returns its number. Returns `None` outside of that call.
pub(super) fn set_aside(map: &Arc<impl Frozen>) -> Option<u32> {
    SET_ASIDE.with_borrow_mut(|maps| {
        let maps = maps.as_mut()?;
        maps.push(Arc::clone(map) as _);
        Some(u32::try_from(maps.len()).expect("fewer than 2^32 maps fit into memory"))
    })
}

/// Calls `decode`, whose maps find their entries in `pairs`.
pub(super) fn restoring<T>(pairs: &Arc<Pairs>, decode: impl FnOnce() -> T) -> T {
    let _scope = Scope::enter(&RESTORING, Some(Arc::clone(pairs)));
    decode()
}

pub(super) fn is_restoring() -> bool {
    RESTORING.with_borrow(Option::is_some)
}

/// Decodes the entries of the map with this number.
pub(super) fn restore<E: DeserializeOwned, M: FromIterator<E>>(number: u64) -> Result<M, String> {
    let (Some(pairs), Ok(number @ 1..)) = (RESTORING.with_borrow(Clone::clone), number.try_into())
    else {
        return Err(format!("expected a map, but found the number {number}"));
    };
    // A map within an entry has no number.
    let _scope = Scope::enter(&RESTORING, None);
    values_of(&pairs, number).map(|entry| decode_nested(entry, STORED_DEPTH_MAX)).collect()
}

/// Returns the values of the pairs whose keys begin with `number`.
pub(super) fn values_of(pairs: &Pairs, number: u32) -> impl Iterator<Item = &[u8]> {
    let prefix = number.to_be_bytes();
    let pairs = pairs.range(prefix.to_vec()..).take_while(move |(key, _)| key.starts_with(&prefix));
    pairs.map(|(_, value)| &value[..])
}
