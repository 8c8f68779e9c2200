//! Keeps a copy of a checkpoint that has data which later ones will lack.

use std::io;
use std::sync::Arc;

use super::DataDir;
use super::files::{self, data_path};
use super::manifest::MANIFEST;
use crate::disk::{SubdirDisk, list_if_exists};
use crate::{CHECKPOINT_DIR, Disk, Group, Index};

impl DataDir {
    /// Returns a function that copies the checkpoint of a group, which is at the given index, into
    /// `kept-GROUP-INDEX`, unless that is complete. No checkpoint may be written meanwhile.
    ///
    /// It returns the copy: a data directory without a log, from which a recovery can continue.
    #[deprecated(note = "use `copy_to`")]
    pub fn checkpoint_keeper(
        &self,
    ) -> impl Fn(Group, Index) -> io::Result<Arc<dyn Disk>> + Send + use<> {
        let (root, data, data_path) = (self.root(), self.disk(), data_path(self.manifest.switched));
        move |group, index| {
            let kept = format!("kept-g{}-{index}", group.number());
            let copy: Arc<dyn Disk> = Arc::new(SubdirDisk::new(Arc::clone(&root), kept.clone()));
            if list_if_exists(&*root, &kept)?.iter().any(|name| name == MANIFEST) {
                return Ok(copy);
            }
            let folder = format!("{kept}/{}", files::in_data(&data_path, CHECKPOINT_DIR));
            root.create_dir_all(&folder)?;
            let to = SubdirDisk::new(Arc::clone(&root), folder.clone());
            let clear = || to.list("")?.iter().try_for_each(|name| to.remove(name));
            let copied = clear().and_then(|()| {
                files::copy_checkpoint(&*data, group.number(), &to)?;
                files::copy_file(&*root, MANIFEST, &to, MANIFEST)?;
                to.sync_dir("")
            });
            // A part of a copy would only keep the disk full.
            copied.inspect_err(|_| drop(clear()))?;
            root.rename(&format!("{folder}/{MANIFEST}"), &format!("{kept}/{MANIFEST}"))?;
            [&folder, &kept, ""].into_iter().try_for_each(|it| root.sync_dir(it)).map(|()| copy)
        }
    }
}
