//! All released programs in one binary, which saves a link for each of them.
//!
//! It runs the program after which it is named, such as `a58d63e-rules`.

use std::path::PathBuf;
use std::process::ExitCode;

include!(concat!(env!("OUT_DIR"), "/modules.rs"));

fn main() -> ExitCode {
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    match PROGRAMS.iter().find(|(name, _)| path.ends_with(name)) {
        Some((_, run)) => run(),
        None => {
            eprintln!("no released program is named {path:?}; use tests/released/run");
            ExitCode::FAILURE
        }
    }
}
