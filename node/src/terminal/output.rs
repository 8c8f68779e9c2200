//! Writes the results of commands to standard output.

use std::borrow::Cow;
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::sync::LazyLock;

use serde_json::Value;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
pub(crate) use crate::terminal::escape::escaped;
use crate::terminal::escape::printable;
use crate::terminal::progress;
use crate::terminal::stderr::eprint_line;

/// Writes a document to standard output.
pub(crate) fn print(text: impl std::fmt::Display) -> Result<(), Failure> {
    let mut out = Stdout::new();
    progress::hide_while(|| writeln!(out, "{text}").and_then(|()| out.flush()))
        .map_err(output_failure)
}

/// Writes a document to standard output, as JSON or as text.
pub(crate) fn print_as(
    output: Output,
    json: impl FnOnce() -> Value,
    text: impl FnOnce() -> String,
) -> Result<(), Failure> {
    match output {
        Output::Json => print(json()),
        Output::Text => print(text()),
    }
}

/// Returns an object of the HTTP API with the `own` fields that only the command has.
pub(crate) fn json_with(shared: impl serde::Serialize, own: Value) -> Value {
    let mut json = serde_json::json!(shared);
    merge(&mut json, own);
    json
}

/// Adds the fields of `more` to `json`, also within objects and lists that both have.
fn merge(json: &mut Value, more: Value) {
    match (json, more) {
        (Value::Object(fields), Value::Object(more)) => {
            for (name, more) in more {
                merge(fields.entry(name).or_insert(Value::Null), more);
            }
        }
        (Value::Array(items), Value::Array(more)) => {
            items.iter_mut().zip(more).for_each(|(item, more)| merge(item, more));
        }
        (json, more) => *json = more,
    }
}

/// Prints the result of a completed change. An output error is only a warning, so that the exit
/// code reflects the change.
pub(crate) fn print_done(
    output: Output,
    json: impl FnOnce() -> Value,
    text: impl FnOnce() -> String,
) {
    if let Err(failure) = print_as(output, json, text)
        && failure.exit != Exit::Done
    {
        eprint_line(&format!(
            "warning: {}; the exit code still reports the result\n",
            failure.message
        ));
    }
}

/// Prepares a name or value for a line of tab-separated columns. A terminal gets it [`escaped`],
/// so that it cannot pose as further columns or lines. Files and pipes get the exact bytes.
pub(crate) fn column(bytes: &[u8]) -> Cow<'_, [u8]> {
    if is_terminal() { escaped(bytes).into_bytes().into() } else { bytes.into() }
}

/// Like [`column`], for text.
pub(crate) fn text_column(text: &str) -> Cow<'_, str> {
    if is_terminal() { escaped(text).into() } else { text.into() }
}

/// Returns whether standard output is a terminal.
pub(crate) fn is_terminal() -> bool {
    static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());
    *IS_TERMINAL
}

/// Buffered standard output, through which no control sequence reaches a terminal.
#[derive(Debug)]
pub(crate) struct Stdout(BufWriter<io::Stdout>);

impl Stdout {
    pub(crate) fn new() -> Self {
        Self(BufWriter::new(io::stdout()))
    }
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match is_terminal() {
            true => self.0.write_all(printable(bytes).as_bytes()).map(|()| bytes.len()),
            false => self.0.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Converts an output error. A broken pipe, as after `| head`, ends the command successfully.
pub(crate) fn output_failure(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Failure { exit: Exit::Done, message: String::new() },
        _ => Failure::usage(format!("cannot write the output: {error}")),
    }
}
