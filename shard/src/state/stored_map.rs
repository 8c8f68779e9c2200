//! Stores the [maps](super::Map) of a value apart from its other fields.
//!
//! Only serde knows the fields of a value, and it passes nothing but data between a map and its
//! serializer. While a thread stores or restores a value, its maps therefore reach the checkpoint
//! through a thread-local variable, and leave only their number among the fields.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::LocalKey;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::{decode, encode};
use super::tree::{self, Node};

/// A longer key is stored as its hash, because the keys of a checkpoint are limited.
const PLAIN_KEY_BYTES_MAX: usize = 32;

/// Precedes a hashed key. No MessagePack value begins with this byte.
const HASHED: u8 = 0xc1;

/// The pairs of a value in a checkpoint. Each key begins with the number of its map, as `u32 BE`.
pub(super) type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The key and the value of a pair, without the number of its map.
pub(super) type Encoded = (Vec<u8>, Vec<u8>);

/// Receives the old and the new form of a pair that may have changed.
pub(super) type Visit<'a> = &'a mut dyn FnMut(Option<Encoded>, Option<Encoded>);

thread_local! {
    static SET_ASIDE: RefCell<Option<Vec<Arc<dyn Frozen>>>> = const { RefCell::new(None) };
    static RESTORING: RefCell<Option<Arc<Pairs>>> = const { RefCell::new(None) };
}

/// A map as it was when a checkpoint began.
pub(super) trait Frozen: Any + Send + Sync {
    fn for_each(&self, visit: &mut dyn FnMut(Encoded));

    /// Visits the pairs that may differ from those of `old`.
    fn compare(&self, old: &dyn Frozen, visit: Visit<'_>);
}

impl<K, V> Frozen for Node<K, V>
where
    K: Ord + Serialize + Send + Sync + 'static,
    V: Serialize + Send + Sync + 'static,
{
    fn for_each(&self, visit: &mut dyn FnMut(Encoded)) {
        self.all().map(encode_entry).for_each(visit);
    }

    fn compare(&self, old: &dyn Frozen, visit: Visit<'_>) {
        match (old as &dyn Any).downcast_ref() {
            Some(old) => tree::compare(old, self, |old, new| {
                visit(old.map(encode_entry), new.map(encode_entry));
            }),
            None => {
                old.for_each(&mut |pair| visit(Some(pair), None));
                self.for_each(&mut |pair| visit(None, Some(pair)));
            }
        }
    }
}

fn encode_entry<K: Serialize, V: Serialize>(entry: &(K, V)) -> Encoded {
    let encoded = encode(&entry.0).and_then(|key| Ok((key, encode(entry)?)));
    let (key, value) =
        encoded.unwrap_or_else(|problem| panic!("an entry of a map cannot be encoded: {problem}"));
    if key.len() <= PLAIN_KEY_BYTES_MAX {
        return (key, value);
    }
    ([&[HASHED], &blake3::hash(&key).as_bytes()[..]].concat(), value)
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
    values_of(&pairs, number).map(decode).collect()
}

/// Returns the values of the pairs whose keys begin with `number`.
pub(super) fn values_of(pairs: &Pairs, number: u32) -> impl Iterator<Item = &[u8]> {
    let prefix = number.to_be_bytes();
    let pairs = pairs.range(prefix.to_vec()..).take_while(move |(key, _)| key.starts_with(&prefix));
    pairs.map(|(_, value)| &value[..])
}

/// Sets a thread-local variable until it is dropped, which a panic does, too.
struct Scope<T: 'static> {
    variable: &'static LocalKey<RefCell<Option<T>>>,
    before: Option<T>,
}

impl<T> Scope<T> {
    fn enter(variable: &'static LocalKey<RefCell<Option<T>>>, value: Option<T>) -> Self {
        Self { variable, before: variable.replace(value) }
    }
}

impl<T> Drop for Scope<T> {
    fn drop(&mut self) {
        self.variable.set(self.before.take());
    }
}
