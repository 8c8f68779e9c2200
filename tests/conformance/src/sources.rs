//! Access to a crate's source files, for tests that restrict the names each file may use.

use std::fs;
use std::path::Path;

/// Calls `check` with the relative path and the text of each Rust file under `manifest_dir/src`.
///
/// # Panics
///
/// Panics if the sources cannot be read, or if there are none.
pub fn each_source(manifest_dir: &str, mut check: impl FnMut(&str, &str)) {
    let src = Path::new(manifest_dir).join("src");
    let mut folders = vec![src.clone()];
    let mut found = 0;
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder of sources can be listed") {
            let path = entry.expect("a folder of sources can be listed").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|ending| ending == "rs") {
                found += 1;
                let name =
                    path.strip_prefix(&src).expect("the path is under src").display().to_string();
                check(&name, &fs::read_to_string(&path).expect("a source can be read"));
            }
        }
    }
    assert!(found > 0, "found no source file in {}", src.display());
}
