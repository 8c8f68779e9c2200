//! Takes a checkpoint back that was set aside because of a fault that has passed.
//!
//! If such a fault hits all nodes, none of them could otherwise send a snapshot.

use std::io;
use std::sync::Arc;

use super::DataDir;
use super::manifest::MANIFEST;
use crate::checkpoint::checkpoint_path;
use crate::set_aside::{self, parent};
use crate::{CHECKPOINT_DIR, CheckpointMeta, CheckpointStore, Group};

impl DataDir {
    /// Returns the path of an intact file for the checkpoint of which only `record` is left.
    pub(super) fn find_set_aside(
        &self,
        group: Group,
        record: &CheckpointMeta,
    ) -> io::Result<Option<String>> {
        let path = self.set_aside().data + &checkpoint_path(group);
        let mut candidates = set_aside::renamed_in_place(&*self.disk, &path)?;
        for dir in set_aside::list(&*self.disk)?.iter().rev() {
            // From here on, the files are from before the node has joined again.
            if self.disk.list(dir)?.iter().any(|name| name == MANIFEST) {
                break;
            }
            candidates.push(format!("{dir}/{path}"));
        }
        Ok(candidates.into_iter().find(|path| {
            let found = CheckpointStore::examine_file(Arc::clone(&self.disk), group, path);
            let latest = found.ok().and_then(|it| it.latest()).filter(|it| !it.position.is_empty());
            latest.is_some_and(|it| (it.index, it.state) == (record.index, record.state))
        }))
    }

    pub(super) fn take_back(&self, group: Group, path: &str) -> io::Result<()> {
        self.disk.rename(path, &(self.set_aside().data + &checkpoint_path(group)))?;
        self.data.sync_dir(CHECKPOINT_DIR)?;
        self.disk.sync_dir(parent(path))
    }
}
