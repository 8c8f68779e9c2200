//! The `quorate` binary.

use std::process::ExitCode;
use std::thread;
use std::time::Duration;

/// A node allocates on one thread and frees on another, which mimalloc does faster than glibc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    give_back_unused_memory();
    quorate_node::App::new("quorate").run()
}

fn give_back_unused_memory() {
    // A thread hardly notices what others free in the pages that it owns, so it may own only a few
    // of each size.
    mimalloc::option_set(mimalloc::sys::mi_option_page_max_reclaim, 16);
    // By itself, mimalloc returns free pages to the system only while the process allocates.
    // Without this thread the process only keeps more memory.
    let _ = thread::Builder::new().spawn(|| {
        loop {
            thread::sleep(Duration::from_secs(30));
            mimalloc::collect(true);
        }
    });
}
