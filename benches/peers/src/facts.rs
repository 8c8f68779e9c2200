//! Describes the machine, the versions and the settings of a run.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::SystemTime;

use crate::arguments::Arguments;
use crate::programs::{Program, Programs, ROOT, first_line};

const UNKNOWN: &str = "unknown";

/// Returns names and values. `directory` holds the data of all systems.
pub(crate) fn gather(
    arguments: &Arguments,
    programs: &Programs,
    directory: &Path,
) -> Vec<(&'static str, String)> {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let output = |program: &str, arguments: &[&str]| {
        let line = first_line(Command::new(program).args(arguments).current_dir(ROOT));
        line.unwrap_or_else(|_| UNKNOWN.into())
    };
    let describe = |program: &Program| format!("{} ({})", program.version, program.path.display());
    let quorate = programs.given_quorate().map(describe);
    let etcd = programs.etcd.as_ref().map(describe);
    let build = match cfg!(debug_assertions) {
        true => "a debug build: its figures mean nothing",
        false => "release with fat LTO and one codegen unit, mimalloc",
    };
    let mut facts = vec![
        ("date", humantime::format_rfc3339_seconds(SystemTime::now()).to_string()),
        ("processor", format!("{cores} cores, {}", field("/proc/cpuinfo", "model name"))),
        ("memory", field("/proc/meminfo", "MemTotal")),
        ("kernel", format!("Linux {}", kernel.trim())),
        ("file system", file_system(directory).unwrap_or_else(|| UNKNOWN.into())),
        ("source", output("git", &["describe", "--always", "--dirty"])),
        ("compiler", output("rustc", &["--version"])),
        ("this program", build.into()),
        ("quorate", quorate.unwrap_or_else(|| "a release build of the source".into())),
        ("etcd", etcd.unwrap_or_else(|| "not found, so not measured; see --etcd".into())),
        ("openraft", "0.10.2".into()),
        ("turns", format!("{} of {:?} for each system and row", arguments.turns, arguments.time)),
        ("command", Vec::from_iter(std::env::args()).join(" ")),
    ];
    facts.extend(programs.compared.iter().map(|program| ("compared build", describe(program))));
    facts
}

/// Returns the value of the first line `name: value` of a file.
fn field(file: &str, name: &str) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let mut fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(own, _)| own.trim() == name).map_or(UNKNOWN, |(_, value)| value.trim()).into()
}

/// Returns the type and the device of the innermost mount that contains `directory`.
fn file_system(directory: &Path) -> Option<String> {
    let mounts = fs::read_to_string("/proc/self/mounts").ok()?;
    let containing = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let (device, point, kind) = (fields.next()?, fields.next()?, fields.next()?);
        directory.starts_with(point).then(|| (point.len(), format!("{kind} on {device}")))
    });
    containing.max_by_key(|(depth, _)| *depth).map(|(_, description)| description)
}
