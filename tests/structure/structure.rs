//! Tests that read the sources, manifests and pages of the workspace.

mod architecture;
#[path = "../conformance/src/sources.rs"]
#[expect(unreachable_pub, reason = "the file belongs to a library")]
mod sources;
mod tidy;

use std::path::Path;

/// Returns the root directory of the workspace.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}
