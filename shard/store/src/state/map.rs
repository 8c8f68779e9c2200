//! The map for large values.

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::Arc;

use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::encoding::set_aside;
use super::stored_map::{self, DecodeEntry, Frozen, Root};
use super::tree::{Entries, Node};

/// An ordered map for the large parts of a [`Replicated`](super::Replicated) type.
///
/// A checkpoint encodes the other fields whole, while commands wait. Of a `Map` it encodes only the
/// entries that have changed, on another thread. The methods are those of `BTreeMap`, whose stored
/// form it also reads, so you can change the type of an existing field.
///
/// A clone takes constant time, and shares its memory until one side is changed.
///
/// Use it for a fixed number of fields. A checkpoint finds a map by its order among the others, and
/// stores it whole if that has changed. A map within an entry of another is stored with that entry.
///
/// An entry must not share anything mutable with its clones, as an `Arc<Mutex<_>>` does.
#[derive(Clone)]
pub struct Map<K, V> {
    root: Arc<Node<K, V>>,
    len: usize,
    /// Set in a map that was decoded. `Serialize` lacks the bounds to make one.
    decode_entry: Option<DecodeEntry<K, V>>,
}

impl<K, V> Map<K, V> {
    /// Creates an empty map.
    pub fn new() -> Self {
        Self { root: Arc::new(Node::Leaf(Vec::new())), len: 0, decode_entry: None }
    }

    /// Returns the number of entries.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map has no entries.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Returns the value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.root.get(key)
    }

    /// Returns whether the map has a key.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Returns the entry with the smallest key.
    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.root.first().map(|(key, value)| (key, value))
    }

    /// Returns the entry with the greatest key.
    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next_back()
    }

    /// Returns the entries in the order of their keys.
    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter(self.root.all())
    }

    /// Returns the entries in a range of keys. It is empty if it ends before it begins.
    pub fn range<Q: Ord + ?Sized>(&self, range: impl RangeBounds<Q>) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        Iter(self.root.range(range.start_bound(), range.end_bound()))
    }

    /// Returns the keys in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Returns the values in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Ord + Clone, V: Clone> Map<K, V> {
    /// Returns the value of a key for changing it.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        Arc::make_mut(&mut self.root).get_mut(key)
    }

    /// Sets the value of a key, and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let before = Arc::make_mut(&mut self.root).insert(key, value);
        self.len += usize::from(before.is_none());
        before
    }

    /// Returns the place of a key, whether it has a value or not.
    pub const fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { map: self, key }
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (_, value) = Arc::make_mut(&mut self.root).remove(key)?;
        self.len -= 1;
        Some(value)
    }

    /// Returns the entries in the order of their keys, for changing their values.
    ///
    /// The next checkpoint encodes every entry that the iterator has visited, to find the changed
    /// ones.
    pub fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = (&K, &mut V)> {
        Arc::make_mut(&mut self.root).all_mut().map(|(key, value)| (&*key, value))
    }

    /// Removes the entries for which `keep` returns `false`. It sees each once, in the order of the
    /// keys, and costs as much as [`iter_mut`](Self::iter_mut).
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        let gone =
            self.iter_mut().filter_map(|(key, value)| (!keep(key, value)).then(|| key.clone()));
        for key in Vec::from_iter(gone) {
            self.remove(&key);
        }
    }

    /// Removes and returns the entry with the smallest key.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        let key = self.first_key_value()?.0.clone();
        self.remove(&key).map(|value| (key, value))
    }
}

/// The place of a key in a [`Map`].
#[derive(Debug)]
pub struct Entry<'a, K, V> {
    map: &'a mut Map<K, V>,
    key: K,
}

impl<'a, K: Ord + Clone, V: Clone> Entry<'a, K, V> {
    /// Returns the value, after inserting the result of `value` if there is none.
    pub fn or_insert_with(self, value: impl FnOnce() -> V) -> &'a mut V {
        if !self.map.contains_key(&self.key) {
            self.map.insert(self.key.clone(), value());
        }
        self.map.get_mut(&self.key).expect("the key has a value")
    }

    /// Returns the value, after inserting `value` if there is none.
    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    /// Returns the value, after inserting the default if there is none.
    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

/// An iterator over the entries of a [`Map`].
pub struct Iter<'a, K, V>(Entries<'a, K, V>);

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(key, value)| (key, value))
    }
}

impl<K, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(|(key, value)| (key, value))
    }
}

impl<K, V> fmt::Debug for Iter<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Iter").finish_non_exhaustive()
    }
}

impl<'a, K, V> IntoIterator for &'a Map<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Map<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for Map<K, V> {}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for Map<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for Map<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K, V> Serialize for Map<K, V>
where
    K: Ord + Serialize + Send + Sync + 'static,
    V: Serialize + Send + Sync + 'static,
{
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { len, decode_entry, .. } = *self;
        let root: Box<dyn Frozen> =
            Box::new(Root { node: Arc::clone(&self.root), len, decode_entry });
        let root = match stored_map::set_aside(root) {
            Ok(number) => return serializer.serialize_u32(number),
            Err(root) => root,
        };
        let _offer = set_aside::offer(std::any::type_name::<Counted<'_, K, V>>(), Box::new(root));
        serializer.collect_map(Counted(self.iter(), self.len))
    }
}

/// The entries of a map, and how many remain. Some formats need that in advance.
struct Counted<'a, K, V>(Iter<'a, K, V>, usize);

impl<'a, K, V> Iterator for Counted<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().inspect(|_| self.1 -= 1)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.1, Some(self.1))
    }
}

impl<'de, K, V> Deserialize<'de> for Map<K, V>
where
    K: Ord + Clone + DeserializeOwned,
    V: Clone + DeserializeOwned,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if stored_map::is_restoring() {
            deserializer.deserialize_any(MapVisitor(PhantomData))
        } else {
            deserializer.deserialize_map(MapVisitor(PhantomData))
        }
    }
}

/// Reads the entries of a map, or its number in a checkpoint.
struct MapVisitor<K, V>(PhantomData<(K, V)>);

impl<'de, K, V> Visitor<'de> for MapVisitor<K, V>
where
    K: Ord + Clone + DeserializeOwned,
    V: Clone + DeserializeOwned,
{
    type Value = Map<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Map<K, V>, A::Error> {
        let map = Result::from_iter(std::iter::from_fn(|| entries.next_entry().transpose()))?;
        Ok(Map { decode_entry: Some(stored_map::decode_entry), ..map })
    }

    fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<Map<K, V>, E> {
        stored_map::restore(number).map_err(E::custom)
    }
}
