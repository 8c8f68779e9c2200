//! Writes messages and the log to standard error.

use std::fmt;
use std::io::{self, IsTerminal as _, Write};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::SystemTime;

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FmtSpan, FormatFields, Writer};
use tracing_subscriber::{EnvFilter, Layer, Registry};

use crate::program;
use crate::terminal::escape::{one_line, printable};
use crate::terminal::progress;

/// Messages that may wait for a [`BackgroundWriter`]. Further ones are dropped.
const QUEUED_MAX: usize = 4096;

/// The queue of the [`BackgroundWriter`], while one exists.
static QUEUE: Mutex<Option<SyncSender<Vec<u8>>>> = Mutex::new(None);

/// Returns the layer that logs, by default warnings only. A long-running process adds timestamps,
/// as [`eprint_dated`] does.
pub(crate) fn log_layer(verbose: u8, is_long_running: bool) -> impl Layer<Registry> {
    // Each command reports a stopped group itself.
    let default = match verbose {
        0 if is_long_running => "warn,quorate::progress=info,quorate::fault=off",
        0 => "warn,quorate::fault=off",
        1 => "quorate=info,warn,quorate::fault=off",
        _ => "debug",
    };
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default));
    let format = tracing_subscriber::fmt::layer()
        .fmt_fields(EscapedFields)
        .with_span_events(FmtSpan::CLOSE)
        .with_writer(|| Messages)
        .with_ansi(io::stderr().is_terminal());
    // Warnings stay short; verbose output includes the time and the module.
    let format = match verbose {
        0 if is_long_running && !io::stderr().is_terminal() => format.with_target(false).boxed(),
        0 => format.without_time().with_target(false).boxed(),
        _ => format.boxed(),
    };
    format.with_filter(filter)
}

/// Formats the message and the fields of a log event as one line without control characters.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'w>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&one_line(&text))
    }
}

/// Writes a line to standard error in one call, because the processes of `quorate dev` share it.
/// The caller supplies the newline.
///
/// A message may quote anyone's text. Control characters are therefore escaped, and further lines
/// are indented, so that none can pose as another message.
pub(crate) fn eprint_line(line: &str) {
    let line = program::rename_in_advice(line.trim_end_matches('\n'));
    let line = without_keys(&line);
    let line = printable(&line).replace('\n', "\n  ") + "\n";
    // A closed standard error is no reason to stop.
    let _ = Messages.write_all(line.as_bytes());
}

/// Cuts a message off before any private key in it. A user may have passed a key instead of its
/// file name.
pub(crate) fn without_keys(message: &str) -> String {
    match message.split_once("PRIVATE KEY-----") {
        Some((before, _)) => {
            format!("{before}… (a private key is not shown; name its file instead)")
        }
        None => message.into(),
    }
}

/// Writes a line to standard error, with a timestamp unless it goes to a terminal.
pub(crate) fn eprint_dated(line: &str) {
    if io::stderr().is_terminal() {
        eprint_line(line);
    } else {
        eprint_line(&format!("{} {line}", humantime::format_rfc3339_millis(SystemTime::now())));
    }
}

/// A thread that writes all messages, so that a full pipe or a paused terminal blocks no other.
///
/// Dropping it waits until the queued messages are written.
#[derive(Debug)]
pub(crate) struct BackgroundWriter(Option<JoinHandle<()>>);

impl BackgroundWriter {
    pub(crate) fn start() -> io::Result<Self> {
        let (sender, messages) = mpsc::sync_channel::<Vec<u8>>(QUEUED_MAX);
        let thread = thread::Builder::new().name("quorate-stderr".into()).spawn(|| {
            for message in messages {
                // A closed standard error is no reason to stop.
                let _ = io::stderr().write_all(&message);
            }
        })?;
        *queue() = Some(sender);
        Ok(Self(Some(thread)))
    }
}

impl Drop for BackgroundWriter {
    fn drop(&mut self) {
        *queue() = None;
        // A panic of the thread only loses messages.
        let _ = self.0.take().map(JoinHandle::join);
    }
}

fn queue() -> MutexGuard<'static, Option<SyncSender<Vec<u8>>>> {
    // Every update is a single step, so poisoning is harmless.
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Standard error, or the queue of the [`BackgroundWriter`]. Each write is one message.
struct Messages;

impl Write for Messages {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        if let Some(queue) = &*queue() {
            // Waiting for a full queue would block the caller after all.
            let _ = queue.try_send(message.to_vec());
            return Ok(message.len());
        }
        progress::hide_while(|| io::stderr().write_all(message)).map(|()| message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
