//! The scratch file for cold namespaces.

use std::sync::{Mutex, PoisonError};
use std::{fmt, io};

/// A scratch file for [cold namespaces](crate::ShardsBuilder::cold).
///
/// The file starts empty, and need not survive the process. Any thread may call any method, but
/// concurrent calls never write to a range that another one uses. The machine detects corruption.
pub trait ColdFile: fmt::Debug + Send + Sync + 'static {
    /// Writes all of `bytes` from `offset` on. The file grows as needed.
    ///
    /// # Errors
    ///
    /// After an error, the namespace stays in memory. Other ranges of the file must stay intact.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Fills `bytes` from `offset` on. A read or the application of a frame waits for this call.
    ///
    /// # Errors
    ///
    /// An error stops the group on this node.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
}

/// A file in memory, for tests and simulations.
impl ColdFile for Mutex<Vec<u8>> {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.lock().unwrap_or_else(PoisonError::into_inner);
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let end = start + bytes.len();
        if file.len() < end {
            file.resize(end, 0);
        }
        file[start..end].copy_from_slice(bytes);
        Ok(())
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let file = self.lock().unwrap_or_else(PoisonError::into_inner);
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let stored = file.get(start..start + bytes.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        bytes.copy_from_slice(stored);
        Ok(())
    }
}
