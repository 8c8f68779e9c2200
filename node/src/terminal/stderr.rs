//! Writes messages and the log to standard error.
//!
//! A long-running command can queue its messages for a background thread. The queue drops lines
//! when it is full, so that an unread standard error never blocks the node.

use std::io::{self, IsTerminal as _, Write};
use std::sync::mpsc;
use std::time::{Duration, SystemTime};
use std::{fmt, thread};

use parking_lot::{Mutex, MutexGuard};
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FmtSpan, FormatFields, Writer};
use tracing_subscriber::{EnvFilter, Layer, Registry};

use crate::program;
use crate::terminal::escape::{one_line, printable};
use crate::terminal::progress;

/// The capacity of the background thread's queue, in messages. Further messages are dropped.
const QUEUED_MAX: usize = 4096;

/// How long an exiting process waits for its queued messages to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The background writer, or `None` while messages go directly to standard error.
static BACKGROUND: Mutex<Option<Background>> = Mutex::new(None);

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

/// The handles of the thread that writes all messages to standard error.
struct Background {
    /// The thread's input. While it is full, it drops new lines and counts them.
    queue: NonBlocking,
    /// Dropping this flushes the queue, and ends the thread.
    worker: WorkerGuard,
    /// How many of the dropped lines a notice has already reported.
    reported: usize,
}

impl Background {
    /// Queues `message`, after a notice about any lines that the full queue has dropped.
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        self.report_dropped()?;
        self.queue.write(message)
    }

    /// Queues a notice with the number of lines that were dropped since the last notice.
    fn report_dropped(&mut self) -> io::Result<()> {
        let counter = self.queue.error_counter();
        let dropped = counter.dropped_lines();
        if dropped > self.reported {
            let count = dropped - self.reported;
            let notice = format!("{count} lines were dropped, because the log was not read\n");
            self.queue.write_all(notice.as_bytes())?;
            // If the counter has not moved, the notice is queued, and all `count` lines are
            // reported. Otherwise the full queue has dropped the notice too, and counted it as a
            // lost line. Add 1 to cancel that out. The next notice then reports the `count` lines.
            self.reported += if counter.dropped_lines() == dropped { count } else { 1 };
        }
        Ok(())
    }
}

/// Writes all further messages from a background thread, so that a full pipe or a paused terminal
/// cannot block the caller. Call [`flush`] before the process exits.
pub(crate) fn write_in_background() {
    let builder = NonBlockingBuilder::default().buffered_lines_limit(QUEUED_MAX);
    let (queue, worker) = builder.thread_name("quorate-stderr").finish(Direct);
    *background() = Some(Background { queue, worker, reported: 0 });
}

/// Ends the background thread, and waits up to `FLUSH_TIMEOUT` for it to write its messages.
pub(crate) fn flush() {
    let Some(Background { worker, .. }) = background().take() else { return };
    // Nothing is sent: the receiver wakes when `flushing` is dropped, which is after `worker`.
    let (flushing, flushed) = mpsc::channel::<()>();
    // Dropping `worker` flushes the queue. If that times out, it prints a message, which can block
    // forever. So drop it on another thread.
    let _ = thread::Builder::new().spawn(move || drop((worker, flushing)));
    let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
}

fn background() -> MutexGuard<'static, Option<Background>> {
    BACKGROUND.lock()
}

/// Standard error, or the queue of the background thread. Each write is one message.
struct Messages;

impl Write for Messages {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let queued = background().as_mut().map(|it| it.write(message));
        queued.unwrap_or_else(|| Direct.write(message))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes directly to standard error, above the progress display. Errors are ignored, so that a
/// closed standard error does not stop the program.
struct Direct;

impl Write for Direct {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let _ = progress::hide_while(|| io::stderr().write_all(message));
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[test]
    fn reader_that_returns_learns_how_many_lines_were_dropped() {
        let (reader, writer) = io::pipe().unwrap();
        let (queue, worker) = NonBlockingBuilder::default().buffered_lines_limit(4).finish(writer);
        let mut background = Background { queue, worker, reported: 0 };
        // Each line is larger than the pipe's buffer, so the background thread blocks.
        let (line, sent) = ("x".repeat(1 << 20) + "\n", 20);
        (0..sent).for_each(|_| drop(background.write(line.as_bytes())));
        let mut counted = 0;
        for line in BufReader::new(reader).lines().map(Result::unwrap) {
            counted += line.split_once(" lines were dropped").map_or(1, |it| it.0.parse().unwrap());
            if counted >= sent {
                break;
            }
            background.report_dropped().unwrap();
        }
        assert_eq!(counted, sent);
    }
}
