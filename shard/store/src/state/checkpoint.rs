//! Writes the catalog and the changed values to a checkpoint.
//!
//! A *value* is the instance of a replicated type in one namespace. The *catalog* records which
//! versions of the types the group uses.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, PoisonError, Weak};

use parking_lot::Mutex;
use quorate_replicator::application::{Digests, Edit, Review};
use quorate_replicator::{CheckpointPairs, GroupId, Pair, Position};

use super::catalog::{Catalog, Definition, GroupTypes, Shape, Unstorable, ValueId};
use super::encoding::Encoding;
use super::image::Sketch;
use super::image_error::ImageError;
use super::panics::{on_deep_stack, try_catching};
use super::recent_steps::RecentSteps;
use super::steps::Steps;
use super::stored::Stored;
use super::unstored::Unstored;
use crate::store::layout;
use crate::store::shard::Shard;
use crate::{envelope, legacy};

/// What the apply thread keeps about the application's replicated types in its consensus group.
#[derive(Debug)]
pub(crate) struct TypesState {
    /// The part that readers on other threads share, such as the version in use of each type.
    pub(crate) group: Arc<GroupTypes>,
    /// The position that precedes the frames of the current batch.
    pub(crate) before_batch: Position,
    /// Tracks which call of the application's code is running, so that a panic can name it. Also
    /// lists the calls that an operator has chosen to skip after such a panic.
    pub(crate) steps: Steps,
    /// The latest calls of the application's code, for diagnostics.
    pub(crate) recent: RecentSteps,
    /// The protocol version of the restored checkpoint, or 0.
    pub(crate) restored_under: u8,
    /// For each type, how this program's definition differs from the values in the restored
    /// checkpoint.
    pub(crate) edits: Vec<Edit>,
    /// The values that have changed since the last stored checkpoint, which a single node saves for
    /// the next build of its program.
    pub(crate) unstored: Unstored,
    /// The encoding in which checkpoints store values, which depends on the protocol version.
    /// Values that are still in plain MessagePack, the oldest encoding, do not use it.
    pub(super) marked: Encoding,
    /// The new versions of types to which the group switches at the end of the current batch.
    pub(super) defined: Vec<(String, Definition, Shape)>,
    /// The values that have changed or gone since the last checkpoint.
    changed: BTreeMap<ValueId, Arc<Shard>>,
    /// The values as of the last checkpoint, shared with the thread that stores checkpoints.
    pub(super) stored: Arc<Mutex<Stored>>,
    /// After a code change, this program may encode a restored value differently. These are the
    /// checkpoint's key-value pairs that differ. The next checkpoint writes them, even if no
    /// command has changed the value.
    pub(super) corrections: Vec<Pair>,
    /// Before a checkpoint is stored, its values are decoded again as a check. This receives the
    /// result for the latest checkpoint: the values' digests, or why one cannot be stored.
    review: Weak<OnceLock<Result<Digests, Box<dyn std::error::Error + Send + Sync>>>>,
}

/// A changed value with its sketch, with `None` if it was removed, or with its encoding error.
type Change = (ValueId, Result<Option<Sketch>, ImageError>);

impl TypesState {
    pub(crate) fn new() -> Self {
        Self {
            group: Arc::default(),
            before_batch: Position::origin(GroupId::new(0)),
            steps: Steps::default(),
            recent: RecentSteps::default(),
            restored_under: 0,
            edits: Vec::new(),
            unstored: Unstored::default(),
            marked: Encoding::Guessed,
            defined: Vec::new(),
            changed: BTreeMap::new(),
            stored: Arc::default(),
            corrections: Vec::new(),
            review: Weak::new(),
        }
    }

    /// Switches the encoding when the group reaches protocol version 6, and makes the next
    /// checkpoint encode the marked values of `shards` again.
    #[inline]
    pub(crate) fn follow(&mut self, protocol: u8, shards: impl FnOnce() -> Vec<Arc<Shard>>) {
        if self.marked == Encoding::Marked || legacy::guesses_hash_tables(protocol) {
            return;
        }
        self.marked = Encoding::Marked;
        for shard in self.group.has_values().then(shards).unwrap_or_default() {
            let state = shard.state.read().unwrap_or_else(PoisonError::into_inner);
            state.values.marked().for_each(|name| self.changed(&shard, name));
        }
    }

    pub(super) fn changed(&mut self, shard: &Arc<Shard>, name: &'static str) {
        self.changed.insert((shard.key().clone(), name), Arc::clone(shard));
    }

    pub(super) fn removed(&mut self, shard: &Arc<Shard>, name: &'static str) {
        self.group.with_usage(name, |usage| usage.namespaces.remove(shard.key()));
        self.group.unstorable().remove(&(shard.key().clone(), name));
        self.changed(shard, name);
    }

    /// Returns whether the next checkpoint encodes a value, whose size is unknown until then.
    pub(crate) fn has_changed_values(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Returns whether the group has reached protocol version 6.
    pub(super) fn has_trials(&self) -> bool {
        self.marked == Encoding::Marked || !legacy::guesses_hash_tables(self.restored_under)
    }

    /// Returns whether a type becomes active at the end of the current batch.
    pub(crate) const fn has_definitions(&self) -> bool {
        !self.defined.is_empty()
    }

    /// Encodes the fields of the changed values. The remaining work happens when the returned pairs
    /// are iterated: comparing and encoding the maps, and reading the changes back.
    ///
    /// If a value cannot be stored, the iterator panics, unless the host has taken the
    /// [review](Self::review).
    pub(crate) fn begin_checkpoint(&mut self, program: u64) -> CheckpointPairs {
        self.unstored.has_overflowed = false;
        let image = |(id, shard): (ValueId, Arc<Shard>)| {
            let state = shard.state.read().unwrap_or_else(PoisonError::into_inner);
            let image = try_catching(|| state.values.sketch(id.1, self.marked).transpose());
            (id, image)
        };
        let (mut changed, mut changes) = (std::mem::take(&mut self.changed), Vec::<Change>::new());
        if !changed.is_empty() {
            on_deep_stack(|| changes.extend(std::mem::take(&mut changed).into_iter().map(image)));
        }
        // Copy the list now. An unstorable value that is removed later is still missing from this
        // checkpoint.
        let mut unstorable = self.group.unstorable().clone();
        changes.iter().for_each(|(id, _)| drop(unstorable.remove(id)));
        let (group, stored, review) =
            (Arc::clone(&self.group), Arc::clone(&self.stored), Review::default());
        self.review = Arc::downgrade(&review);
        let values = std::iter::once_with(move || {
            let (stored, mut pairs) = (&mut *stored.lock(), Vec::new());
            let mut store = |(id, image): Change| match image
                .and_then(|sketch| try_catching(|| stored.update(&id, sketch, &group)))
            {
                Ok(changed) => {
                    pairs.extend(changed);
                    group.unstorable().remove(&id);
                }
                Err(cause) => {
                    let problem = Unstorable { id: id.clone(), cause };
                    group.unstorable().insert(id.clone(), problem.clone());
                    unstorable.insert(id, problem);
                }
            };
            if !changes.is_empty() {
                on_deep_stack(|| changes.drain(..).for_each(&mut store));
            }
            review.get_or_init(|| match unstorable.pop_first() {
                None => Ok(stored.digests(program)),
                Some((_, problem)) if Arc::strong_count(&review) == 1 => panic!("{problem}"),
                Some((_, problem)) => Err(problem.into()),
            });
            pairs
        });
        let corrections = std::mem::take(&mut self.corrections);
        Box::new(self.catalog_pair().into_iter().chain(corrections).chain(values.flatten()))
    }

    /// Returns the review of the checkpoint that has just begun.
    pub(crate) fn review(&self) -> Option<Review> {
        self.review.upgrade()
    }

    fn catalog_pair(&self) -> Option<Pair> {
        let (mut catalog, mut encoded) = (self.group.catalog(), Vec::new());
        catalog.shapes.has_tried_values =
            self.marked == Encoding::Marked && self.group.has_values();
        envelope::write_body(&mut encoded, &*catalog);
        (*catalog != Catalog::default()).then(|| Pair::put(layout::CATALOG_KEY, encoded))
    }
}
