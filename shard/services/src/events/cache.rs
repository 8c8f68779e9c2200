//! A map by name that forgets its least recently written entries.

use std::collections::{BTreeMap, HashMap};

#[derive(Debug)]
pub(crate) struct Cache<T> {
    /// The values, each with its key in `order`.
    entries: HashMap<String, (u64, T)>,
    order: BTreeMap<u64, String>,
    entries_max: usize,
}

impl<T> Cache<T> {
    pub(crate) fn new(entries_max: usize) -> Self {
        Self { entries: HashMap::new(), order: BTreeMap::new(), entries_max }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&T> {
        self.entries.get(name).map(|(_, value)| value)
    }

    pub(crate) fn insert(&mut self, name: &str, value: T) {
        let newest = self.order.last_key_value().map_or(0, |(key, _)| key + 1);
        self.order.insert(newest, name.to_owned());
        if let Some((previous, _)) = self.entries.insert(name.to_owned(), (newest, value)) {
            self.order.remove(&previous);
        }
        if self.entries.len() > self.entries_max
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.entries.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_written_entry_is_evicted() {
        let mut cache = Cache::new(2);
        for (name, value) in [("a", 1), ("b", 2), ("a", 3), ("c", 4)] {
            cache.insert(name, value);
        }
        assert_eq!(["a", "b", "c"].map(|name| cache.get(name)), [Some(&3), None, Some(&4)]);
        assert_eq!(cache.order.len(), 2);
    }
}
