//! Writes files completely or not at all, and keeps the links, owners and modes that it finds.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Seek as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use quorate_storage::files;
use rustix::io::Errno;
use tempfile::{Builder, TempDir, TempPath};

/// The longest chain of symbolic links that Linux follows.
const LINKS_MAX: usize = 40;

/// Which users may read an output file, both if it is new and if it replaces an existing file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Access {
    /// A new file follows the umask. A replaced file keeps its mode.
    Public,
    /// Only the owner may read a new file, as in a data directory. A replaced file keeps its mode.
    Data,
    /// Only the owner may read the file. The group keeps its access if the replaced file was
    /// readable by only the owner and the group.
    Secret,
}

impl Access {
    pub(crate) const fn new_mode(self) -> u32 {
        match self {
            Self::Public => 0o666,
            Self::Data | Self::Secret => 0o600,
        }
    }

    fn inherited_mode(self, old: &Metadata) -> u32 {
        match self {
            Self::Public | Self::Data => old.mode() & 0o7777,
            Self::Secret if old.mode() & 0o037 != 0 => self.new_mode(),
            Self::Secret => old.mode() & 0o740,
        }
    }
}

/// New content for a path. A regular file does not change before [`commit`](Self::commit).
#[derive(Debug)]
pub(crate) struct OutputFile {
    file: File,
    commit: Commit,
}

/// How the content reaches its destination.
#[derive(Debug)]
enum Commit {
    /// It is written directly, to a pipe, a device or an inherited descriptor.
    Direct,
    /// A temporary file takes the name.
    Rename { from: TempPath, to: PathBuf },
    /// It is copied into a file that this user can write but cannot replace.
    Copy { to: File },
}

impl OutputFile {
    /// Prepares to write to `path`. For a pipe, this waits for a reader.
    pub(crate) fn create(path: &Path, access: Access) -> io::Result<Self> {
        let old = existing(path)?;
        let to = follow_links(path)?;
        let Some(old) = old else {
            let (file, from) = temporary_beside(&to, access.new_mode())?;
            return Ok(Self { file, commit: Commit::Rename { from, to } });
        };
        if !old.is_file() || is_descriptor(&to) {
            // Appending keeps earlier output in `--out /dev/stdout >> file`.
            let file = File::options().write(true).append(old.is_file()).open(path)?;
            return Ok(Self { file, commit: Commit::Direct });
        }
        // The file is private until it has the owner and group that its mode is meant for.
        let file = match temporary_beside(&to, Access::Secret.new_mode()) {
            Ok((file, from)) if inherit(&file, &old, access).is_ok() => {
                return Ok(Self { file, commit: Commit::Rename { from, to } });
            }
            Ok((file, _)) => file,
            Err(error) if forbids_replacing(&error) => tempfile::tempfile()?,
            Err(error) => return Err(error),
        };
        Ok(Self { file, commit: Commit::Copy { to: File::options().write(true).open(to)? } })
    }

    /// The file to write the content to.
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Whether writes go directly to the destination.
    pub(crate) fn is_direct(&self) -> bool {
        matches!(self.commit, Commit::Direct)
    }

    /// Makes the content visible and durable.
    pub(crate) fn commit(self) -> io::Result<()> {
        match self.commit {
            Commit::Direct => Ok(()),
            Commit::Copy { to } => overwrite(&self.file, &to),
            Commit::Rename { from, to } => {
                self.file.sync_all()?;
                match from.persist(&to).map_err(io::Error::from) {
                    Ok(()) => sync_directory_of(&to),
                    Err(error) if forbids_replacing(&error) => {
                        overwrite(&self.file, &File::options().write(true).open(to)?)
                    }
                    Err(error) => Err(error),
                }
            }
        }
    }
}

/// A directory that takes its name when it is complete. It can replace an empty directory.
#[derive(Debug)]
pub(crate) struct OutputDirectory {
    temporary: TempDir,
    to: PathBuf,
}

impl OutputDirectory {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let old = existing(path)?;
        // A trailing slash would hide a symbolic link.
        let to = follow_links(path.components().as_path())?;
        fs::create_dir_all(directory_of(&to))?;
        let temporary = temporary_name().tempdir_in(directory_of(&to))?;
        if let Some(old) = old.filter(Metadata::is_dir) {
            let directory = File::open(temporary.path())?;
            // Only root can give a directory to another user.
            inherit(&directory, &old, Access::Public)
                .or_else(|_| directory.set_permissions(old.permissions()))?;
        }
        Ok(Self { temporary, to })
    }

    /// The directory to fill.
    pub(crate) fn path(&self) -> &Path {
        self.temporary.path()
    }

    pub(crate) fn commit(mut self) -> io::Result<()> {
        fs::rename(self.temporary.path(), &self.to)?;
        self.temporary.disable_cleanup(true);
        sync_directory_of(&self.to)
    }
}

/// Writes a file that is not secret, whether or not it exists.
pub(crate) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let output = OutputFile::create(path, Access::Public)?;
    output.file().write_all(content)?;
    output.commit()
}

/// Writes a new file. Fails if the name exists, even as a dangling symbolic link.
pub(crate) fn write_new(path: &Path, content: &[u8], access: Access) -> io::Result<()> {
    files::write_new(path, content, access.new_mode())
}

/// Copies a regular file with its owner and mode, if it exists. A link at `to` is replaced.
pub(crate) fn back_up(path: &Path, to: &Path, access: Access) -> io::Result<()> {
    let Some(old) = existing(path)? else { return Ok(()) };
    if !old.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let (copy, temporary) = temporary_beside(to, Access::Secret.new_mode())?;
    // A copy that cannot have the same owner stays private.
    let _ = inherit(&copy, &old, access);
    overwrite(&File::open(path)?, &copy)?;
    temporary.persist(to)?;
    sync_directory_of(to)
}

/// Makes the creation or removal of `path` durable.
pub(crate) fn sync_directory_of(path: &Path) -> io::Result<()> {
    files::flush_if_supported(directory_of(path))
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

/// Returns the metadata of the file behind `path`, if there is one.
///
/// Call it before [`follow_links`], so that the kernel can refuse a link (`fs.protected_symlinks`).
fn existing(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

/// Follows symbolic links up to a descriptor or a final name, which need not exist.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..=LINKS_MAX {
        if !path.is_symlink() || is_descriptor(&path) {
            return Ok(path);
        }
        path = directory_of(&path).join(fs::read_link(&path)?);
    }
    Err(Errno::LOOP.into())
}

/// Whether `path` names an open file descriptor, as `/dev/fd/1` does.
fn is_descriptor(path: &Path) -> bool {
    let Ok(directory) = directory_of(path).canonicalize() else { return false };
    directory == Path::new("/dev/fd")
        || (directory.starts_with("/proc") && directory.ends_with("fd"))
}

/// Whether the error comes from a directory that is not writable, or from a mount point.
fn forbids_replacing(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem | ErrorKind::ResourceBusy
    )
}

fn temporary_name() -> Builder<'static, 'static> {
    let mut builder = Builder::new();
    builder.prefix(".quorate-").suffix(".tmp");
    builder
}

fn temporary_beside(path: &Path, mode: u32) -> io::Result<(File, TempPath)> {
    Ok(temporary_name()
        .make_in(directory_of(path), |path| files::create_new(path, mode))?
        .into_parts())
}

/// Gives `file` the owner, group and mode of `old`.
fn inherit(file: &File, old: &Metadata, access: Access) -> io::Result<()> {
    let new = file.metadata()?;
    if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
        fchown(file, Some(old.uid()), Some(old.gid()))?;
    }
    file.set_permissions(Permissions::from_mode(access.inherited_mode(old)))
}

fn overwrite(mut from: &File, mut to: &File) -> io::Result<()> {
    from.rewind()?;
    to.set_len(0)?;
    io::copy(&mut from, &mut to)?;
    to.sync_all()
}
