//! Runs the real binary in a temporary directory.

#![allow(dead_code, reason = "each test file uses a part of this")]

pub(crate) mod imported;
pub(crate) mod installed;
pub(crate) mod load;
pub(crate) mod machines;
pub(crate) mod mount;
pub(crate) mod patient;
pub(crate) mod process;
pub(crate) mod relays;
pub(crate) mod s3;
pub(crate) mod turns;
pub(crate) mod wait;
pub(crate) mod watcher;
pub(crate) mod writer;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use tempfile::TempDir;

/// The data that the README's first command imports.
pub(crate) const UNICODE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/data/unicode.ndjson");

/// Returns the count in a line of `import --report-every`, or `None` for another line.
pub(crate) fn frames_answered(line: &str) -> Option<usize> {
    line.split_once(" frames answered")?.0.parse().ok()
}

/// Returns the binary of an example of this package.
pub(crate) fn example(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_BIN_EXE_quorate")).with_file_name("examples").join(name);
    assert!(path.exists(), "`--test` builds no examples; first run `cargo build --examples`");
    path
}

/// A temporary working directory for the binary.
pub(crate) struct TestDir {
    directory: TempDir,
    program: PathBuf,
}

impl TestDir {
    pub(crate) fn new() -> Self {
        Self {
            // Messages resolve symbolic links, and the temporary directory of macOS is behind one.
            directory: tempfile::tempdir_in(std::env::temp_dir().canonicalize().unwrap()).unwrap(),
            program: env!("CARGO_BIN_EXE_quorate").into(),
        }
    }

    /// Like `new`, for the binary of an [`example`].
    pub(crate) fn of_example(name: &str) -> Self {
        Self::of(example(name))
    }

    pub(crate) fn of(program: PathBuf) -> Self {
        Self { program, ..Self::new() }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.path("data")
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        fs::write(&path, content).unwrap();
        path
    }

    /// Returns a command with these arguments and the test's `--data-dir`.
    pub(crate) fn command<A: AsRef<std::ffi::OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = A>,
    ) -> Command {
        let arguments = Vec::from_iter(arguments.into_iter().map(|it| it.as_ref().to_owned()));
        let mut command = self.bare();
        if takes_target(&arguments) {
            command.arg("--data-dir").arg(self.data());
        }
        command.args(arguments);
        command
    }

    /// The binary without any argument.
    pub(crate) fn bare(&self) -> Command {
        self.bare_of(&self.program)
    }

    /// Copies the binary into the directory, where another user can run it.
    pub(crate) fn copy_binary(&self) -> PathBuf {
        // If this process wrote the copy, the child of another test could inherit the open file,
        // and the system would refuse to run it.
        let copy = self.path("quorate");
        let copied = Command::new("cp").arg(self.bare().get_program()).arg(&copy).status();
        assert!(copied.unwrap().success());
        copy
    }

    /// Like `bare`, for another build of the binary.
    pub(crate) fn bare_of(&self, binary: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(binary);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("QUORATE_") {
                command.env_remove(name);
            }
        }
        command.env("QUORATE_TEST_P256", "1");
        command.env_remove("RUST_LOG").current_dir(self.directory.path()).stdin(Stdio::null());
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Ended {
        Ended::of(self.command(arguments))
    }

    /// Runs the binary without `--data-dir`.
    pub(crate) fn run_bare(&self, arguments: &[&str]) -> Ended {
        let mut command = self.bare();
        command.args(arguments);
        Ended::of(command)
    }

    /// Runs the words of `line` without `--data-dir`, expects success, and returns the output.
    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        let ended = self.run_bare(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(ended.code, 0, "{line}: {}{}", ended.out, ended.err);
        ended.out
    }

    pub(crate) fn import(&self, file: &Path, more: &[&str]) -> Ended {
        let mut command = self.command(["import", "-o", "json"]);
        command.arg(file).args(more);
        Ended::of(command)
    }

    pub(crate) fn export(&self) -> String {
        let export = self.run(&["export"]);
        assert_eq!(export.code, 0, "{}", export.err);
        export.out
    }
}

/// How a command ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Ended {
    pub(crate) fn of(mut command: Command) -> Self {
        Self::from(command.output().unwrap())
    }

    pub(crate) fn from(output: Output) -> Self {
        Self {
            code: output.status.code().expect("the process was not killed by a signal"),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.out)
            .unwrap_or_else(|error| panic!("{error}: {:?}; {}", self.out, self.err))
    }
}

/// Asserts the exit code, and a single message that contains all fragments.
#[track_caller]
pub(crate) fn refused(ended: &Ended, code: i32, words: &[&str]) {
    assert_eq!(ended.code, code, "out: {}\nerr: {}", ended.out, ended.err);
    for words in words {
        assert!(ended.err.contains(words), "no {words:?} in: {}", ended.err);
    }
    let messages = ended.err.lines().filter(|line| line.starts_with("quorate: ")).count();
    assert!(messages <= 1, "more than one message: {}", ended.err);
    assert!(!ended.err.contains("panicked"), "{}", ended.err);
}

/// Returns `false` for the commands that work only on the files which they name.
pub(crate) fn takes_target(arguments: &[impl AsRef<std::ffi::OsStr>]) -> bool {
    let words = Vec::from_iter(arguments.iter().filter_map(|it| it.as_ref().to_str()));
    let is_without = |words: &[&str]| {
        matches!(
            words,
            ["init-cluster" | "init-node" | "completions" | "man" | "dev", ..]
                | ["backup", "list" | "verify" | "prune", ..]
                | ["certs", "renew" | "new-secret" | "new-token", ..]
                | ["access", "keygen", ..]
                | ["validator", "init" | "install" | "new-client" | "scheme", ..]
        )
    };
    // Options may precede the command.
    let start = words.chunks(2).take_while(|it| it[0].starts_with('-')).count() * 2;
    !is_without(words.get(start..).unwrap_or_default())
}
