//! Takes a checkpoint back that was set aside because of a fault that has passed.
//!
//! If such a fault hits all nodes, none of them could otherwise send a snapshot.

use std::io;
use std::sync::Arc;

use quorate_replicator::GroupId;

use super::DataDir;
use super::manifest::MANIFEST;
use crate::checkpoint::checkpoint_path;
use crate::set_aside::{self, parent};
use crate::{CHECKPOINT_DIR, CheckpointStore, Index};

impl DataDir {
    /// Returns an intact file that has the checkpoint at `index` or a later one, with its path.
    pub(super) fn find_set_aside(
        &self,
        group: GroupId,
        index: Index,
    ) -> io::Result<Option<(String, CheckpointStore)>> {
        let path = self.set_aside().data + &checkpoint_path(group);
        let mut candidates = set_aside::renamed_in_place(&*self.disk, &path)?;
        for dir in set_aside::list(&*self.disk)?.iter().rev() {
            // From here on, the files are from before the node has joined again.
            if self.disk.list(dir)?.iter().any(|name| name == MANIFEST) {
                break;
            }
            candidates.push(format!("{dir}/{path}"));
        }
        Ok(candidates.into_iter().find_map(|path| {
            let store = CheckpointStore::examine_file(Arc::clone(&self.disk), group, &path).ok()?;
            let fits =
                store.latest().is_some_and(|it| it.index >= index && !it.position.is_empty());
            fits.then_some((path, store))
        }))
    }

    pub(super) fn take_back(&self, group: GroupId, path: &str) -> io::Result<()> {
        self.data.create_dir_all(CHECKPOINT_DIR)?;
        self.disk.rename(path, &(self.set_aside().data + &checkpoint_path(group)))?;
        self.data.sync_dir(CHECKPOINT_DIR)?;
        self.disk.sync_dir(parent(path))
    }
}
