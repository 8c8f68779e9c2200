//! Compares quorate with etcd, openraft and a raw disk, and writes the results to one HTML page.
//!
//!     cargo run --release --manifest-path benches/peers/Cargo.toml -- [OPTIONS] [FILTER]...
//!
//! `docs/performance.md` explains the options, and each section of the page states its method.

mod arguments;
mod bench;
#[path = "../../common/mod.rs"]
mod common;
mod deployment;
mod facts;
mod failover;
mod in_process;
mod interrupt;
mod network;
mod opening;
mod programs;
mod report;
mod server;

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;

use arguments::Arguments;
use bench::Bench;

/// The allocator of the binary `quorate`. All systems in this process share it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match server::exec_if_child().and_then(|()| run(Arguments::parse())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> Result<()> {
    interrupt::listen()?;
    let mut bench = Bench::new(arguments)?;
    network::measure(&mut bench)?;
    failover::measure(&mut bench)?;
    in_process::measure(&mut bench)?;
    opening::measure(&mut bench)?;
    bench.finish()
}
