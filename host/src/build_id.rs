//! Identifies the build of the running executable.
//!
//! Two builds may encode equal values differently, in ways that serde does not reveal. So only
//! nodes of one build compare their values.

use std::fs::File;
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, Read as _};
use std::sync::LazyLock;

/// How many leading bytes of the executable are hashed. They contain the sizes of its sections, and
/// usually a build id from the linker.
const HEAD_BYTES: u64 = 256 << 10;

/// The id of this executable, or 0 if it cannot be read.
pub(crate) static BUILD: LazyLock<u64> = LazyLock::new(|| identify().unwrap_or(0));

fn identify() -> io::Result<u64> {
    // The first path works even after an upgrade has replaced the file.
    let file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))?;
    let mut bytes = file.metadata()?.len().to_le_bytes().to_vec();
    file.take(HEAD_BYTES).read_to_end(&mut bytes)?;
    let mut hasher = DefaultHasher::new();
    hasher.write(&bytes);
    Ok(hasher.finish())
}
