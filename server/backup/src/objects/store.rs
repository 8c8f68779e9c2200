//! A store of objects at a path or URL.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::objects::error::{Failure, StoreError};
use crate::objects::location::Location;
use crate::objects::object::Object;
#[cfg(feature = "s3")]
use crate::objects::s3::Bucket;
use crate::objects::{directory, name};

/// Named objects in a directory or an S3 bucket. Cheap to clone; its methods need a tokio runtime.
///
/// A name consists of segments with `/` between them. A segment has up to 200 letters, digits, `.`,
/// `_` and `-`, and does not begin with `.`.
///
/// # Cancel safety
///
/// A cancelled `put` or `delete` may still take effect.
#[derive(Clone)]
pub struct Store {
    location: Arc<str>,
    backend: Backend,
}

#[derive(Clone)]
enum Backend {
    /// An absolute path.
    Directory(Arc<Path>),
    #[cfg(feature = "s3")]
    S3(Arc<Bucket>),
}

impl Store {
    /// Opens a path, `file:///PATH` or `s3://BUCKET/PREFIX`, without reading or writing anything.
    ///
    /// S3 needs the feature `s3`, and credentials: the environment variables `AWS_ACCESS_KEY_ID`
    /// and `AWS_SECRET_ACCESS_KEY`, or `AWS_SHARED_CREDENTIALS_FILE`. `docs/backup.md` lists the
    /// other variables.
    ///
    /// # Errors
    ///
    /// The location is invalid, or credentials are missing.
    pub fn open(location: &str) -> Result<Self, StoreError> {
        let invalid =
            |problem: &dyn fmt::Display| StoreError::Location { problem: problem.to_string() };
        let backend = match Location::parse(location).map_err(|error| invalid(&error))? {
            Location::Directory(path) => Backend::Directory(path.into()),
            #[cfg(feature = "s3")]
            Location::S3(path) => {
                let bucket = Bucket::open(path, &|name| std::env::var(name).ok());
                Backend::S3(Arc::new(bucket.map_err(|error| invalid(&error))?))
            }
            #[cfg(not(feature = "s3"))]
            Location::S3(_path) => {
                return Err(invalid(&"this build has no S3 client; enable the feature `s3`"));
            }
        };
        Ok(Self { location: location.into(), backend })
    }

    /// Writes an object atomically and durably, in place of any other with that name.
    ///
    /// # Errors
    ///
    /// The name is invalid, or the store fails.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), StoreError> {
        check(name)?;
        let written = match &self.backend {
            Backend::Directory(root) => {
                blocking(root, name, move |root, name| directory::put(root, name, &bytes)).await
            }
            #[cfg(feature = "s3")]
            Backend::S3(bucket) => bucket.put(name, bytes).await,
        };
        written.map_err(|failure| self.error("write", name, failure))
    }

    /// Reads an object, or returns `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// The name is invalid, the object has more than `bytes_max` bytes, or the store fails.
    pub async fn get(&self, name: &str, bytes_max: u64) -> Result<Option<Bytes>, StoreError> {
        check(name)?;
        let read = match &self.backend {
            Backend::Directory(root) => {
                blocking(root, name, move |root, name| directory::get(root, name, bytes_max)).await
            }
            #[cfg(feature = "s3")]
            Backend::S3(bucket) => bucket.get(name, bytes_max).await,
        };
        read.map_err(|failure| self.error("read", name, failure))
    }

    /// Returns the objects directly in `folder`, sorted by name. The root is `""`.
    ///
    /// A missing folder is empty. Foreign objects with invalid names are left out.
    ///
    /// # Errors
    ///
    /// The name of the folder is invalid, or the store fails.
    pub async fn list(&self, folder: &str) -> Result<Vec<Object>, StoreError> {
        if !folder.is_empty() {
            check(folder)?;
        }
        let listed = match &self.backend {
            Backend::Directory(root) => blocking(root, folder, directory::list).await,
            #[cfg(feature = "s3")]
            Backend::S3(bucket) => bucket.list(folder).await,
        };
        let mut objects = listed.map_err(|failure| self.error("list", folder, failure))?;
        objects.retain(|object| name::is_valid(&object.name));
        objects.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }

    /// Deletes an object durably, if it exists.
    ///
    /// # Errors
    ///
    /// The name is invalid, or the store fails.
    pub async fn delete(&self, name: &str) -> Result<(), StoreError> {
        check(name)?;
        let deleted = match &self.backend {
            Backend::Directory(root) => blocking(root, name, directory::delete).await,
            #[cfg(feature = "s3")]
            Backend::S3(bucket) => bucket.delete(name).await,
        };
        deleted.map_err(|failure| self.error("delete", name, failure))
    }

    fn error(&self, action: &'static str, name: &str, failure: Failure) -> StoreError {
        let object = format!("{}/{name}", self.location.trim_end_matches('/'));
        match failure {
            Failure::TooLarge(bytes_max) => StoreError::TooLarge { object, bytes_max },
            Failure::Other(problem) => StoreError::Failed { action, object, problem },
        }
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Store").field(&self.location).finish()
    }
}

fn check(name: &str) -> Result<(), StoreError> {
    if name::is_valid(name) { Ok(()) } else { Err(StoreError::Name { name: name.to_owned() }) }
}

/// Runs file operations on a thread that may block.
async fn blocking<T: Send + 'static>(
    root: &Arc<Path>,
    name: &str,
    work: impl FnOnce(&Path, &str) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let (root, name) = (Arc::clone(root), name.to_owned());
    let done = tokio::task::spawn_blocking(move || work(&root, &name)).await;
    done.unwrap_or_else(|error| Err(Failure::Other(error.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store_in(directory: &tempfile::TempDir) -> Store {
        Store::open(&format!("file://{}/store", directory.path().display())).unwrap()
    }

    #[tokio::test]
    async fn objects_are_written_listed_read_and_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let store = store_in(&directory);
        assert_eq!(store.list("a").await, Ok(Vec::new()));
        for (name, content) in [("a/2", "old"), ("a/1", ""), ("a/b/3", "x"), ("a/2", "newer")] {
            store.put(name, content.into()).await.unwrap();
        }
        let listed = store.list("a").await.unwrap();
        let listed: Vec<_> = listed.iter().map(|it| (it.name.as_str(), it.bytes)).collect();
        assert_eq!(listed, [("1", 0), ("2", 5)]);
        assert_eq!(store.get("a/2", 5).await, Ok(Some("newer".into())));
        assert!(matches!(store.get("a/2", 4).await, Err(StoreError::TooLarge { .. })));
        for _ in 0..2 {
            store.delete("a/2").await.unwrap();
        }
        assert_eq!(store.get("a/2", 5).await, Ok(None));
    }

    #[tokio::test]
    async fn names_cannot_leave_the_store() {
        let directory = tempfile::tempdir().unwrap();
        let store = store_in(&directory);
        let absolute = format!("{}/x", directory.path().display());
        for name in ["../x", "a/../../x", &absolute, "a//b", "a/", "", ".unfinished/x", "a\\b"] {
            let refused = Err(StoreError::Name { name: name.into() });
            assert_eq!(store.put(name, Bytes::new()).await, refused);
            assert_eq!(store.get(name, 1).await.map(drop), refused);
            assert_eq!(store.delete(name).await, refused);
        }
    }
}
