//! The types that the encoder knows by their full paths. It [tries](super::trials) all others.
//!
//! The lists in this module affect bytes that are hashed, so changing one needs a new protocol
//! version.

use std::any::type_name;
use std::collections::{HashMap, HashSet};
use std::sync::{LazyLock, Mutex, RwLock};

/// The collections whose order follows from their value, and their iterators.
const ORDERED: [&str; 9] = [
    "[",
    "alloc::collections::",
    "core::slice::",
    "quorate_shard::",
    "serde_json::",
    "arrayvec::",
    "hashlink::",
    "indexmap::",
    "smallvec::",
];

/// The iterators that keep the order of the one that they wrap.
const ADAPTERS: [&str; 5] = ["map::", "copied::", "cloned::", "filter::", "filter_map::"];

/// What the type of a list or map says about its order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Kept,
    Random,
    Unknown,
}

impl Order {
    /// Looks up the type `collection`, which the `Serialize` of the type `owner` writes.
    #[inline]
    pub(super) fn of(collection: &str, owner: &str) -> Self {
        let name = collection.trim_start_matches('&');
        if !name.starts_with("alloc::vec::") {
            return Self::of_name(name);
        }
        // Another type may have copied a hash table into this `Vec`, as serde's own buffer does.
        let is_own = owner.ends_with(name) || Self::of_name(owner) == Self::Kept;
        if is_own || owner.contains(name) { Self::Kept } else { Self::Unknown }
    }

    fn of_name(name: &str) -> Self {
        static HASHED: LazyLock<[&str; 3]> =
            LazyLock::new(|| [module::<HashMap<(), ()>>(), module::<HashSet<()>>(), "hashbrown::"]);
        let name = name.trim_start_matches('&');
        let is_in = |name: &str, paths: &[&str]| paths.iter().any(|path| name.starts_with(path));
        match name.strip_prefix("core::iter::adapters::").and_then(|it| it.split_once('<')) {
            Some((adapter, inner)) if is_in(adapter, &ADAPTERS) => Self::of_name(inner),
            _ if is_in(name, &*HASHED) => Self::Random,
            _ if is_in(name, &ORDERED) => Self::Kept,
            _ => Self::Unknown,
        }
    }
}

/// Returns whether a type can change behind a shared reference.
pub(super) fn has_lock(name: &str) -> bool {
    let locks = [module::<Mutex<()>>(), module::<RwLock<()>>(), "lock_api::"];
    let others = ["core::sync::atomic::", "arc_swap::", "dashmap::"];
    locks.iter().chain(&others).any(|path| name.contains(path))
}

/// Returns the module of a type. Those of the standard library differ between compilers.
fn module<T>() -> &'static str {
    let outer = type_name::<T>().split('<').next().unwrap_or_default();
    outer.trim_end_matches(|it| it != ':')
}
