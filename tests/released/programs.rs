//! The programs that open the stored data, in one binary. That saves a link for each.
//!
//! It runs the program after which it is named, such as `b0131bd6-shop`.

use std::path::PathBuf;
use std::process::ExitCode;

type Main = fn() -> ExitCode;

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
