//! Identifies the build of the running executable.
//!
//! Two builds may encode equal values differently, in ways that serde does not reveal. So only
//! nodes of one build compare their values.

use std::env::current_exe;
use std::fs::{File, read_to_string};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::LazyLock;

/// How many leading bytes of the executable are hashed if they contain an id from the linker.
const HEAD_BYTES: u64 = 256 << 10;

/// The notes of an ELF file follow its headers, within this many bytes.
const NOTES_BYTES: usize = 4 << 10;

/// Identifies this build, by a hash of the executable or shared library that contains this code. If
/// that file cannot be read, the id is random, so that it matches no other build.
pub(crate) static BUILD: LazyLock<u64> = LazyLock::new(|| {
    // `/proc/self/exe` works even after an upgrade has replaced the executable.
    let path = library().unwrap_or_else(|| "/proc/self/exe".into());
    let file = File::open(path).or_else(|_| File::open(current_exe()?));
    let id = file.and_then(|file| identify(file.metadata()?.len(), file));
    id.unwrap_or_else(|_| RandomState::new().hash_one(()))
});

/// Returns the shared library that contains this code, such as a Python extension module. Returns
/// `None` if the code is part of the executable.
fn library() -> Option<PathBuf> {
    let (maps, code) = (read_to_string("/proc/self/maps").ok()?, (library as *const ()).addr());
    // Each line is `START-END ... PATH`, in ascending order. So the first mapping that ends above
    // `code`, the address of this function, contains it.
    let path = maps.lines().find_map(|line| {
        let (_, end) = line.split(' ').next()?.split_once('-')?;
        (code < usize::from_str_radix(end, 16).ok()?).then(|| line.find('/').map(|at| &line[at..]))
    });
    path?.map(PathBuf::from).filter(|it| current_exe().is_ok_and(|exe| exe != *it))
}

fn identify(length: u64, mut file: impl Read) -> io::Result<u64> {
    let (mut head, mut hasher) = (Vec::new(), blake3::Hasher::new());
    file.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    hasher.update(&length.to_le_bytes()).update(&head);
    if !has_linker_id(&head) {
        hasher.update_reader(file)?;
    }
    Ok(u64::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash is longer")))
}

/// Looks for the header of an `NT_GNU_BUILD_ID` note with an id of at least eight bytes.
fn has_linker_id(head: &[u8]) -> bool {
    let (words, _) = head[..head.len().min(NOTES_BYTES)].as_chunks();
    let is_note = |it: &[[u8; 4]]| {
        matches!([it[0], it[1], it[2]].map(u32::from_ne_bytes), [4, 8..=64, 3])
            && it[3] == *b"GNU\0"
    };
    head.starts_with(b"\x7fELF") && words.windows(4).any(is_note)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_byte_counts_unless_the_linker_has_left_an_id() {
        let note = [[4, 20, 3].map(u32::to_ne_bytes).as_flattened(), b"GNU\0"].concat();
        let differs = |notes: &[u8]| {
            let file = |last| [b"\x7fELF", notes, &vec![0; HEAD_BYTES as usize], &[last]].concat();
            identify(1, &file(0)[..]).unwrap() != identify(1, &file(1)[..]).unwrap()
        };
        assert!(differs(&[]) && !differs(&note));
    }
}
