//! `quorate completions` and `quorate man`, which are generated from the command line's definition.

use std::fs;
use std::io::{self, Write as _};

use clap::Command;
use clap_complete::Shell;

use crate::cli::ManArgs;
use crate::exit::{Exit, Failure};
use crate::program;
use crate::terminal::output::output_failure;

pub(crate) fn completions(mut root: Command, shell: Shell) -> Result<Exit, Failure> {
    // The generator panics if a write fails, as it does on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, program::name(), &mut script);
    print_bytes(&script)
}

pub(crate) fn man(root: Command, arguments: &ManArgs) -> Result<Exit, Failure> {
    if let Some(directory) = &arguments.out {
        fs::create_dir_all(directory)
            .and_then(|()| clap_mangen::generate_to(root, directory))
            .map_err(|error| Failure::file(directory, &error))?;
        return Ok(Exit::Done);
    }
    let mut root = root.disable_help_subcommand(true);
    root.build();
    let mut command = &root;
    for name in &arguments.command {
        command = command.find_subcommand(name).ok_or_else(|| {
            Failure::usage(format!(
                "unknown command `{}`; `quorate --help` lists the commands",
                arguments.command.join(" ")
            ))
        })?;
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(command.clone()).render(&mut page).map_err(output_failure)?;
    print_bytes(&page)
}

fn print_bytes(bytes: &[u8]) -> Result<Exit, Failure> {
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(output_failure)?;
    Ok(Exit::Done)
}
