//! The metric families that services have added to the node.

use std::fmt;

use quorate::status::Measurement;

use super::writer::{Writer, label};

/// Measurements, sorted by name.
#[derive(Debug)]
pub(super) struct Services(pub(super) Vec<Measurement>);

impl Services {
    pub(super) fn write(&self, to: &mut Writer<'_>) -> fmt::Result {
        for family in self.0.chunk_by(|a, b| a.name == b.name) {
            let series = family.iter().map(|it| {
                (it.labels.iter().flat_map(|(name, value)| label(name, value)).collect(), it.value)
            });
            match family[0] {
                Measurement { name, help, is_counter: true, .. } => to.counters(name, help, series),
                Measurement { name, help, .. } => to.gauges(name, help, series),
            }?;
        }
        Ok(())
    }
}
