//! Checksummed records in the scratch file.

use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;

use crate::store::scratch::file::ColdFile;
use crate::store::scratch::space::Space;
use crate::store::scratch::status::ColdStatus;

/// The scratch file of a node, which all its groups share.
pub(crate) struct Store {
    file: Box<dyn ColdFile>,
    /// Never held during I/O, because the apply thread takes it to free a record.
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    space: Space,
    status: ColdStatus,
}

impl Store {
    pub(crate) fn new(file: Box<dyn ColdFile>) -> Arc<Self> {
        Arc::new(Self { file, usage: Mutex::default() })
    }

    pub(crate) fn status(&self) -> ColdStatus {
        self.usage.lock().status
    }

    pub(crate) fn write(self: &Arc<Self>, bytes: &[u8]) -> io::Result<Record> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        let checksum = crc32fast::hash(bytes);
        let offset = self.usage.lock().space.allocate(length.into());
        let written = self.file.write_at(offset, bytes);
        let Usage { space, status } = &mut *self.usage.lock();
        if let Err(error) = written {
            space.free(offset, length.into());
            status.failed_writes += 1;
            return Err(error);
        }
        status.namespaces += 1;
        status.file_bytes = status.file_bytes.max(offset + u64::from(length));
        Ok(Record { store: Arc::clone(self), offset, length, checksum })
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A file in memory would print its contents.
        f.debug_struct("Store").field("status", &self.status()).finish_non_exhaustive()
    }
}

/// Bytes in the file. Dropping the record frees their range.
#[derive(Debug)]
pub(crate) struct Record {
    store: Arc<Store>,
    offset: u64,
    length: u32,
    /// Kept in memory, so that a lost write cannot pass off an older record as this one.
    checksum: u32,
}

impl Record {
    pub(crate) fn read(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.length as usize];
        self.store.file.read_at(self.offset, &mut bytes)?;
        if crc32fast::hash(&bytes) != self.checksum {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "its checksum does not match"));
        }
        self.store.usage.lock().status.loads += 1;
        Ok(bytes)
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let mut usage = self.store.usage.lock();
        usage.space.free(self.offset, self.length.into());
        usage.status.namespaces -= 1;
    }
}
