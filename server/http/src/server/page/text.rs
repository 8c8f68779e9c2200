//! Numbers as people read them.

use std::time::Duration;

/// Formats an integer with thousands separators.
pub(super) fn count(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1000), number % 1000),
    }
}

/// Formats a count with its noun, such as `1 batch` or `2 batches`.
pub(super) fn counted(number: u64, one: &str, many: &str) -> String {
    format!("{} {}", count(number), if number == 1 { one } else { many })
}

/// Formats a size in binary units.
pub(super) fn bytes(size: u64) -> String {
    bytesize::ByteSize(size).to_string()
}

/// Formats a latency that is given in seconds.
pub(super) fn latency(seconds: f64) -> String {
    // The bounds keep a value from being rounded to 1,000.
    match seconds {
        ..0.000_999_5 => format!("{} µs", rounded(seconds * 1e6)),
        ..0.9995 => format!("{} ms", rounded(seconds * 1e3)),
        _ => format!("{} s", rounded(seconds)),
    }
}

/// Formats a long duration in one unit, rounded down.
pub(super) fn period(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Formats a number with one decimal if it is below 10, and otherwise with none.
pub(super) fn rounded(number: f64) -> String {
    match number {
        ..10.0 => ((number * 10.0).round() / 10.0).to_string(),
        _ => count(number.round() as u64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_get_the_unit_that_suits_them() {
        assert_eq!([999, 1000, 1_002_003].map(count), ["999", "1,000", "1,002,003"]);
        assert_eq!(
            [0, 1536, 2 << 30, u64::MAX].map(bytes),
            ["0 B", "1.5 KiB", "2.0 GiB", "16.0 EiB"]
        );
        assert_eq!([0.000_25, 0.001_24, 12.4].map(latency), ["250 µs", "1.2 ms", "12 s"]);
        let periods = [119, 120, 7200, 200_000].map(Duration::from_secs).map(period);
        assert_eq!(periods, ["119 s", "2 min", "2 h", "2 days"]);
    }
}
