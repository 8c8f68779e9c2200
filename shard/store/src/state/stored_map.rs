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

use super::encoding::draft::{Draft, Echo};
use super::encoding::error::{DecodeError, EncodeError};
use super::encoding::set_aside::Scope;
use super::encoding::writer::{Writer, Written};
use super::encoding::{Encoding, decode_nested};
use super::tree::{self, Node};
use crate::limits::{ENTRY_BYTES_MAX, STORED_DEPTH_MAX};

/// A longer key is stored as its hash, because the keys of a checkpoint are limited.
const UNHASHED_KEY_BYTES_MAX: usize = 32;

/// Precedes a hashed key, which is then longer than any other.
const HASHED: u8 = 0xc1;

/// The pairs of a value in a checkpoint. Each key begins with the number of its map, as `u32 BE`.
pub(super) type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) type DecodeEntry<K, V> = fn(&[u8]) -> Result<(K, V), DecodeError>;

/// The [`Echo`] of the entries of one map.
pub(super) type EntryEcho = Box<dyn Fn(&[u8], &mut Writer) -> Written + Send + Sync>;

/// Receives the old and the new form of an entry that may have changed.
type Visit<'a> = &'a mut dyn FnMut(Option<&dyn Entry>, Option<&dyn Entry>);

thread_local! {
    static SET_ASIDE: RefCell<Option<Vec<Box<dyn Frozen>>>> = const { RefCell::new(None) };
    static RESTORING: RefCell<Option<Arc<Pairs>>> = const { RefCell::new(None) };
}

/// A map as it was when a checkpoint began.
pub(super) trait Frozen: Any + Send + Sync {
    fn len(&self) -> usize;

    fn entries(&self) -> Box<dyn Iterator<Item = &dyn Entry> + '_>;

    /// Returns the echo of its entries, if the map was decoded.
    fn echo(&self) -> Option<EntryEcho>;

    /// Visits the entries that may differ from those of `old`, if that has the same type.
    fn compare(&self, old: &dyn Frozen, visit: Visit<'_>) -> Option<()>;
}

/// A frozen map with its types.
pub(super) struct Root<K, V> {
    pub(super) node: Arc<Node<K, V>>,
    pub(super) len: usize,
    pub(super) decode_entry: Option<DecodeEntry<K, V>>,
}

impl<K, V> Frozen for Root<K, V>
where
    K: Ord + Serialize + Send + Sync + 'static,
    V: Serialize + Send + Sync + 'static,
{
    fn len(&self) -> usize {
        self.len
    }

    fn entries(&self) -> Box<dyn Iterator<Item = &dyn Entry> + '_> {
        Box::new(self.node.all().map(|entry| entry as _))
    }

    fn echo(&self) -> Option<EntryEcho> {
        let decode = self.decode_entry?;
        Some(Box::new(move |entry, writer| {
            writer.value(&decode(entry).map_err(EncodeError::Undecodable)?)
        }))
    }

    fn compare(&self, old: &dyn Frozen, visit: Visit<'_>) -> Option<()> {
        let old: &Self = (old as &dyn Any).downcast_ref()?;
        tree::compare(&old.node, &self.node, |old, new| {
            visit(old.map(|it| it as _), new.map(|it| it as _))
        });
        Some(())
    }
}

/// Visits the entries that may differ between two maps, either of which may be absent.
pub(super) fn compare([old, new]: [Option<&dyn Frozen>; 2], visit: Visit<'_>) {
    if old.zip(new).and_then(|(old, new)| new.compare(old, visit)).is_none() {
        old.into_iter().flat_map(Frozen::entries).for_each(|entry| visit(Some(entry), None));
        new.into_iter().flat_map(Frozen::entries).for_each(|entry| visit(None, Some(entry)));
    }
}

/// An entry of a map, whatever its type.
pub(super) trait Entry {
    /// Returns the drafts of its key, and of the whole entry.
    fn drafts(&self) -> Result<[Draft; 2], EncodeError>;

    /// Encodes the key and the whole entry in an older encoding.
    fn encode(&self, encoding: Encoding, echo: Echo<'_>) -> Result<[Vec<u8>; 2], EncodeError>;
}

impl<K: Serialize, V: Serialize> Entry for (K, V) {
    fn drafts(&self) -> Result<[Draft; 2], EncodeError> {
        let key = Draft::write(ENTRY_BYTES_MAX, |writer| writer.value(&self.0))?;
        Ok([key, Draft::write(ENTRY_BYTES_MAX, |writer| writer.value(self))?])
    }

    fn encode(&self, encoding: Encoding, echo: Echo<'_>) -> Result<[Vec<u8>; 2], EncodeError> {
        // Release c047a83a has stored larger entries, which must still be restored.
        let bytes_max = if encoding == Encoding::Plain { usize::MAX } else { ENTRY_BYTES_MAX };
        let entry = encoding.encode_with(self, bytes_max, echo)?;
        Ok([encoding.encode_with(&self.0, bytes_max, echo)?, entry])
    }
}

/// Returns the key of the pair for an encoded key of the map with this number.
pub(super) fn pair_key(number: u32, key: &[u8]) -> Vec<u8> {
    match key.len() <= UNHASHED_KEY_BYTES_MAX {
        true => [&number.to_be_bytes()[..], key].concat(),
        false => [&number.to_be_bytes()[..], &[HASHED], blake3::hash(key).as_bytes()].concat(),
    }
}

pub(super) fn decode_entry<E: DeserializeOwned>(entry: &[u8]) -> Result<E, DecodeError> {
    decode_nested(entry, STORED_DEPTH_MAX)
}

/// Calls `encode`, and returns the maps that it encountered. They are numbered from 1.
pub(super) fn collecting<T>(encode: impl FnOnce() -> T) -> (T, Vec<Box<dyn Frozen>>) {
    let _scope = Scope::enter(&SET_ASIDE, Some(Vec::new()));
    (encode(), SET_ASIDE.take().unwrap_or_default())
}

/// Passes a map to the enclosing call of [`collecting`], and returns the map's number. Without such
/// a call, returns the map as the error.
pub(super) fn set_aside(map: Box<dyn Frozen>) -> Result<u32, Box<dyn Frozen>> {
    SET_ASIDE.with_borrow_mut(|maps| {
        let Some(maps) = maps else { return Err(map) };
        maps.push(map);
        Ok(u32::try_from(maps.len()).expect("fewer than 2^32 maps fit into memory"))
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
pub(super) fn restore<E: DeserializeOwned, M: FromIterator<E>>(
    number: u64,
) -> Result<M, DecodeError> {
    let (Some(pairs), Ok(number @ 1..)) = (RESTORING.with_borrow(Clone::clone), number.try_into())
    else {
        return Err(DecodeError::NotAMap { number });
    };
    // A map within an entry has no number.
    let _scope = Scope::enter(&RESTORING, None);
    values_of(&pairs, number).map(decode_entry).collect()
}

/// Returns the values of the pairs whose keys begin with `number`.
pub(super) fn values_of(pairs: &Pairs, number: u32) -> impl Iterator<Item = &[u8]> {
    let prefix = number.to_be_bytes();
    let pairs = pairs.range(prefix.to_vec()..).take_while(move |(key, _)| key.starts_with(&prefix));
    pairs.map(|(_, value)| &value[..])
}
