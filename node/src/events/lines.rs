//! The lines that `quorate events` prints for events and streams.

use std::io::Write as _;
use std::time::{Duration, SystemTime};

use quorate::events::limits::TIME_MS_MAX;
use quorate::events::{Event, Place, Snapshot, Stream};
use quorate_http::json::{EncodedValue, StreamHead};
use serde_json::{Value, json};

use crate::cli::Output;
use crate::exit::Failure;
use crate::terminal::output::{Stdout, column, json_with, output_failure, text_column};

/// Buffered standard output.
pub(super) struct Lines {
    out: Stdout,
    output: Output,
    /// Whether text has the time and the type of events.
    is_long: bool,
}

impl Lines {
    pub(super) fn new(output: Output, is_long: bool) -> Self {
        Self { out: Stdout::new(), output, is_long }
    }

    /// Writes a stream's snapshot and events, with their numbers.
    pub(super) fn history(
        &mut self,
        stream: &str,
        snapshot: Option<&Snapshot>,
        events: &[Event],
    ) -> Result<(), Failure> {
        if let Some(Snapshot { upto, data, .. }) = snapshot {
            let own = json!({ "stream": stream, "snapshot_upto": upto });
            let json = || json_with(EncodedValue::of(data), own);
            let empty_columns = if self.is_long { "\t\t" } else { "" };
            self.data(json, &format!("snapshot:{upto}{empty_columns}"), data)?;
        }
        events.iter().try_for_each(|event| self.event(event.number.to_string(), stream, event))
    }

    /// Writes an event of the feed, with its position and stream.
    pub(super) fn feed_event(&mut self, stream: &str, event: &Event) -> Result<(), Failure> {
        self.event(format!("{}\t{}", position(event.place()), text_column(stream)), stream, event)
    }

    pub(super) fn stream(&mut self, Stream { name, head, .. }: &Stream) -> Result<(), Failure> {
        let status = head.status.as_ref().map(|status| status.name.as_str());
        let line = match self.output {
            Output::Json => {
                let own = json!({
                    "stream": name,
                    "status_time": head.status.as_ref().and_then(|status| status.time_ms).map(time),
                    "closed": head.closed_revision().is_some(),
                });
                json_with(StreamHead::from(head.clone()), own).to_string()
            }
            Output::Text => {
                let labels = head.labels.iter().map(|(label, value)| {
                    format!("\t{}={}", text_column(label), text_column(value))
                });
                let (status, labels) =
                    (text_column(status.unwrap_or_default()), labels.collect::<String>());
                format!("{}\t{}\t{status}{labels}", text_column(name), head.last)
            }
        };
        writeln!(self.out, "{line}").map_err(output_failure)
    }

    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        self.out.flush().map_err(output_failure)
    }

    fn event(&mut self, mut columns: String, stream: &str, event: &Event) -> Result<(), Failure> {
        if self.is_long {
            let time = event.time_ms.map(time).unwrap_or_default();
            let event_type = text_column(event.event_type.as_deref().unwrap_or_default());
            columns += &format!("\t{time}\t{event_type}");
        }
        let json = || {
            let own = json!({
                "stream": stream,
                "position": position(event.place()),
                "time": event.time_ms.map(time),
                "type": event.event_type,
            });
            json_with(quorate_http::json::Event::from(event), own)
        };
        self.data(json, &columns, &event.data)
    }

    /// Writes one line: the JSON object, or the columns with the data.
    fn data(
        &mut self,
        json: impl FnOnce() -> Value,
        columns: &str,
        data: &[u8],
    ) -> Result<(), Failure> {
        let written = match self.output {
            Output::Json => writeln!(self.out, "{}", json()),
            Output::Text => {
                self.out.write_all(&[columns.as_bytes(), b"\t", &column(data), b"\n"].concat())
            }
        };
        written.map_err(output_failure)
    }
}

/// Returns a position in the feed, as `--after` takes it.
pub(super) fn position(place: Place) -> String {
    format!("{}:{}", place.revision, place.number)
}

fn time(unix_ms: u64) -> String {
    // Formatting fails after the year 9999, which only a faulty node can report.
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms.min(TIME_MS_MAX));
    humantime::format_rfc3339_millis(time).to_string()
}
