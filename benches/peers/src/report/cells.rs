//! Formats figures for the tables.

use crate::common::median::{median, range};

/// Formats a figure with two or three significant digits, or as a whole number with separators.
pub(crate) fn figure(value: f64) -> String {
    match value.abs() {
        _ if !value.is_finite() => String::new(),
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => whole(value),
    }
}

/// Rounds to a whole number, and separates its thousands.
pub(crate) fn whole(value: f64) -> String {
    let mut text = format!("{value:.0}");
    let digits = text.trim_start_matches('-').len();
    let end = text.len();
    for thousand in (3..digits).step_by(3) {
        text.insert(end - thousand, ',');
    }
    text
}

/// Formats the lowest and the highest value.
pub(crate) fn spread(values: &[f64]) -> String {
    let (low, high) = range(values.iter().copied());
    format!("{} to {}", figure(low), figure(high))
}

/// Formats the median of the ratios within each turn, or nothing without a baseline.
pub(crate) fn ratio(own: &[f64], baseline: Option<&[f64]>) -> String {
    let turns = own.iter().zip(baseline.unwrap_or_default());
    figure(median(turns.map(|(own, baseline)| own / baseline)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_rounded_and_separated() {
        let shown = [0.123, 12.34, 999.6, 1_234_567.0, -123.0, f64::NAN].map(figure);
        assert_eq!(shown, ["0.12", "12.3", "1,000", "1,234,567", "-123", ""]);
    }

    #[test]
    fn ratios_are_taken_within_turns() {
        assert_eq!(ratio(&[2.0, 30.0, 8.0], Some(&[1.0, 3.0, 4.0])), "2.00");
        assert_eq!(ratio(&[2.0], None), "");
    }
}
