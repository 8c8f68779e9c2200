//! Finds or builds the binaries of quorate and etcd.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::arguments::Arguments;

/// The root of the repository.
pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// A binary that runs.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    /// The first line of `--version`.
    pub(crate) version: String,
}

/// The binaries of the servers.
#[derive(Debug)]
pub(crate) struct Programs {
    quorate: Option<Program>,
    /// Other builds of quorate.
    pub(crate) compared: Vec<Program>,
    pub(crate) etcd: Option<Program>,
}

impl Programs {
    pub(crate) fn new(arguments: &Arguments) -> Result<Self> {
        let quorate = arguments.quorate.as_deref().map(Program::at).transpose()?;
        let compared = arguments.compare.iter().map(|it| Program::at(it)).collect::<Result<_>>()?;
        let etcd = match &arguments.etcd {
            Some(path) => Some(Program::at(path)?),
            None => Program::at(Path::new("etcd")).ok(),
        };
        Ok(Self { quorate, compared, etcd })
    }

    /// Returns the binary of quorate. It is built only if a row needs it, which takes minutes.
    pub(crate) fn quorate(&mut self) -> Result<PathBuf> {
        let program = match &self.quorate {
            Some(program) => program,
            None => self.quorate.insert(Program::at(&build_quorate()?)?),
        };
        Ok(program.path.clone())
    }

    /// Describes the binary that `--quorate` named.
    pub(crate) fn given_quorate(&self) -> Option<&Program> {
        self.quorate.as_ref()
    }
}

impl Program {
    fn at(path: &Path) -> Result<Self> {
        let version = first_line(Command::new(path).arg("--version"));
        let version = version.with_context(|| format!("cannot run {}", path.display()))?;
        Ok(Self { path: path.into(), version })
    }
}

/// Runs `command`, and returns the first line of its output.
pub(crate) fn first_line(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    ensure!(output.status.success(), "{}", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().to_owned())
}

fn build_quorate() -> Result<PathBuf> {
    let output = Command::new(env!("CARGO"))
        .args(["build", "--profile=dist", "--bin", "quorate", "--manifest-path"])
        .arg(Path::new(ROOT).join("Cargo.toml"))
        .arg("--message-format=json-render-diagnostics")
        .stderr(Stdio::inherit())
        .output()
        .context("cannot run Cargo; name a binary with --quorate")?;
    ensure!(output.status.success(), "cannot build quorate; name a binary with --quorate");
    let executable = |line: &str| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        message["executable"].as_str().map(PathBuf::from)
    };
    let built = String::from_utf8_lossy(&output.stdout).lines().find_map(executable);
    built.context("Cargo named no executable; name one with --quorate")
}
