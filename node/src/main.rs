//! The `quorate` binary.

use std::process::ExitCode;

/// A node allocates on one thread and frees on another, which mimalloc does faster than glibc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quorate_node::App::new("quorate").run()
}
