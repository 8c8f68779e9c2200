//! Line plots in inline SVG.
//!
//! The drawing stretches to its box. Its labels are HTML, so they keep their size on a phone.

use std::fmt::Write as _;
use std::time::Duration;

use maud::{Markup, html};

use super::text;

/// The size of the drawing in its own units.
const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 100.0;

/// The period that all plots of a page show, as times since the start.
#[derive(Debug)]
pub(super) struct TimeAxis {
    pub(super) end: Duration,
    pub(super) length: Duration,
    /// Each gets a vertical line.
    pub(super) elections: Vec<Duration>,
}

impl TimeAxis {
    /// Returns the horizontal position of a time, or `None` if it is before the period.
    fn x(&self, at: Duration) -> Option<f64> {
        let from_left = self.length.checked_sub(self.end.saturating_sub(at))?;
        Some(WIDTH * from_left.div_duration_f64(self.length))
    }
}

/// A line. It has a gap where a value is `None`.
#[derive(Debug)]
pub(super) struct Series {
    pub(super) name: &'static str,
    pub(super) points: Vec<(Duration, Option<f64>)>,
}

/// How a plot maps values to heights.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scale {
    /// From zero to at least this value.
    Linear { top_min: f64 },
    /// Keeps normal latencies readable next to an outlier. All values must be positive.
    Logarithmic,
}

/// The values at the bottom, the middle and the top of a plot.
#[derive(Debug)]
struct ValueAxis {
    scale: Scale,
    marks: [f64; 3],
}

impl ValueAxis {
    fn new(scale: Scale, lowest: f64, highest: f64) -> Self {
        let marks = match scale {
            Scale::Linear { top_min } => {
                let top = round_up(highest.max(top_min));
                [0.0, top / 2.0, top]
            }
            Scale::Logarithmic => {
                let bottom = lowest.log10().floor();
                let step = ((highest.log10() - bottom) / 2.0).ceil().max(1.0);
                [bottom, bottom + step, bottom + 2.0 * step].map(|power| 10_f64.powf(power))
            }
        };
        Self { scale, marks }
    }

    fn y(&self, value: f64) -> f64 {
        let [bottom, _, top] = self.marks;
        let share = match self.scale {
            Scale::Linear { .. } => value / top,
            Scale::Logarithmic => (value / bottom).log(top / bottom),
        };
        HEIGHT * (1.0 - share)
    }
}

#[derive(Debug)]
pub(super) struct Plot {
    pub(super) title: &'static str,
    /// At most two, since the style sheet has two kinds of line.
    pub(super) series: Vec<Series>,
    pub(super) format: fn(f64) -> String,
    pub(super) scale: Scale,
    /// Shown if there are no values.
    pub(super) if_empty: &'static str,
}

impl Plot {
    pub(super) fn render(&self, axis: &TimeAxis) -> Markup {
        let points = self.series.iter().flat_map(|series| &series.points);
        let visible = points.filter(|(at, _)| axis.x(*at).is_some());
        let visible = visible.filter_map(|(_, value)| *value);
        let (lowest, highest) = (visible.clone().reduce(f64::min), visible.reduce(f64::max));
        let values = ValueAxis::new(self.scale, lowest.unwrap_or(1.0), highest.unwrap_or(1.0));
        let summary = match highest {
            Some(highest) => format!("{}: at most {}", self.title, (self.format)(highest)),
            None => format!("{}: {}", self.title, self.if_empty),
        };
        html! {
            figure {
                figcaption {
                    h3 { (self.title) }
                    @for (series, class) in self.series.iter().zip(["first", "second"]) {
                        span.legend.(class) { (series.name) }
                    }
                }
                .plot {
                    .scale aria-hidden="true" {
                        @if highest.is_some() {
                            @for mark in values.marks.into_iter().rev() {
                                span { ((self.format)(mark)) }
                            }
                        }
                    }
                    svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none"
                        role="img" aria-label=(summary) {
                        path.grid d={ "M0 0H" (WIDTH) "M0 " (HEIGHT / 2.0) "H" (WIDTH)
                            "M0 " (HEIGHT) "H" (WIDTH) } {}
                        @for x in axis.elections.iter().filter_map(|at| axis.x(*at)) {
                            path.election d=(format!("M{x:.1} 0V{HEIGHT}")) {}
                        }
                        @for (series, class) in self.series.iter().zip(["first", "second"]) {
                            path.(class) d=(line(series, axis, &values)) {}
                        }
                    }
                    @if highest.is_none() { p.empty aria-hidden="true" { (self.if_empty) } }
                    .times aria-hidden="true" {
                        span { (text::period(axis.length)) " ago" }
                        span { "now" }
                    }
                }
            }
        }
    }
}

/// Returns the SVG path of a series.
fn line(series: &Series, axis: &TimeAxis, values: &ValueAxis) -> String {
    let (mut path, mut continues) = (String::new(), false);
    for (at, value) in &series.points {
        let point = axis.x(*at).zip(value.map(|value| values.y(value)));
        // Writing to a string cannot fail. `h0` makes a lone point visible as a dot.
        let _ = match point {
            Some((x, y)) if continues => write!(path, "L{x:.1} {y:.1}"),
            Some((x, y)) => write!(path, "M{x:.1} {y:.1}h0"),
            None => Ok(()),
        };
        continues = point.is_some();
    }
    path
}

/// Returns the next number that is round, and whose half is round too.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    let mut steps = [1.0, 2.0, 4.0, 6.0, 8.0].into_iter().map(|step| step * power);
    steps.find(|step| *step >= value).unwrap_or(10.0 * power)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_gaps_and_omits_points_before_the_period() {
        let second = Duration::from_secs;
        let axis = TimeAxis { end: second(70), length: second(60), elections: Vec::new() };
        let values =
            [(9, Some(1.0)), (10, Some(0.0)), (40, Some(4.0)), (50, None), (70, Some(2.0))];
        let series = Series { name: "", points: values.map(|(at, it)| (second(at), it)).into() };
        assert_eq!(
            line(&series, &axis, &ValueAxis::new(Scale::Linear { top_min: 1.0 }, 0.0, 3.1)),
            "M0.0 100.0h0L300.0 0.0M600.0 50.0h0"
        );
    }

    #[test]
    fn logarithmic_axis_has_its_marks_at_powers_of_ten() {
        let axis = ValueAxis::new(Scale::Logarithmic, 0.003, 2.0);
        assert_eq!(axis.marks.map(text::latency), ["1 ms", "100 ms", "10 s"]);
        assert_eq!(axis.y(0.01).round(), 75.0);
    }
}
