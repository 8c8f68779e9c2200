//! Line plots as SVG.

use anyhow::Result;
use plotters::prelude::*;

use super::cells::whole;
use crate::common::median::range;

const SIZE: (u32, u32) = (520, 340);

/// Colours that readers with a colour vision deficiency can distinguish.
const COLOURS: [RGBColor; 6] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(0, 0, 0),
];

/// The labels of a plot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Axes {
    pub(crate) title: &'static str,
    pub(crate) x: &'static str,
    pub(crate) y: &'static str,
}

/// Series over evenly spaced categories. The scale is logarithmic, so equal ratios look equal.
#[derive(Debug)]
pub(super) struct Plot {
    pub(super) axes: Axes,
    categories: Vec<String>,
    series: Vec<String>,
    points: Vec<Point>,
}

#[derive(Debug)]
struct Point {
    series: usize,
    category: usize,
    value: f64,
}

impl Plot {
    pub(super) fn new(axes: Axes) -> Self {
        Self { axes, categories: Vec::new(), series: Vec::new(), points: Vec::new() }
    }

    /// Adds a point, unless a logarithmic scale cannot show it.
    pub(super) fn add(&mut self, series: &str, category: &str, value: f64) {
        if value.is_finite() && value > 0.0 {
            let series = index_of(&mut self.series, series);
            let category = index_of(&mut self.categories, category);
            self.points.push(Point { series, category, value });
        }
    }

    /// Draws the plot. Plotters escapes the text.
    pub(super) fn svg(&self) -> Result<String> {
        let mut svg = String::new();
        if !self.points.is_empty() {
            self.draw(&SVGBackend::with_string(&mut svg, SIZE).into_drawing_area())?;
        }
        Ok(svg)
    }

    fn draw(&self, area: &DrawingArea<SVGBackend<'_>, plotters::coord::Shift>) -> Result<()> {
        let (low, high) = range(self.points.iter().map(|point| point.value.log10()));
        let decades = 10_f64.powf(low.floor())..10_f64.powf(high.floor() + 1.0);
        let count = self.categories.len();
        let mut chart = ChartBuilder::on(area)
            .caption(self.axes.title, ("sans-serif", 19))
            .margin(10)
            .x_label_area_size(42)
            .y_label_area_size(84)
            .build_cartesian_2d(-0.5..count as f64 - 0.5, decades.log_scale())?;
        let category = |x: &f64| match self.categories.get(*x as usize) {
            Some(name) if x.fract() == 0.0 => name.clone(),
            _ => String::new(),
        };
        chart
            .configure_mesh()
            .disable_x_mesh()
            .x_labels(count + 1)
            .x_label_formatter(&category)
            .y_label_formatter(&|y| if *y < 1.0 { format!("{y:.2}") } else { whole(*y) })
            .x_desc(self.axes.x)
            .y_desc(format!("{} (log scale)", self.axes.y))
            .label_style(("sans-serif", 14))
            .draw()?;
        for ((series, name), colour) in self.series.iter().enumerate().zip(COLOURS.iter().cycle()) {
            let own = self.points.iter().filter(|point| point.series == series);
            let own = own.map(|point| (point.category as f64, point.value));
            let style = colour.filled().stroke_width(2);
            chart
                .draw_series(LineSeries::new(own, style).point_size(3))?
                .label(name)
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
        }
        // The legend takes the corner that the lines leave free.
        let falls = self.points[0].value > self.points[self.points.len() - 1].value;
        let corner =
            if falls { SeriesLabelPosition::LowerLeft } else { SeriesLabelPosition::UpperLeft };
        chart
            .configure_series_labels()
            .position(corner)
            .label_font(("sans-serif", 14))
            .background_style(WHITE.mix(0.8))
            .draw()?;
        Ok(area.present()?)
    }
}

/// Returns the index of `name`, and adds it if it is new.
fn index_of(names: &mut Vec<String>, name: &str) -> usize {
    names.iter().position(|known| known == name).unwrap_or_else(|| {
        names.push(name.into());
        names.len() - 1
    })
}
