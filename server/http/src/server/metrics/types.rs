//! The metric families of the replicated types. The program fixes their names, not its users.

use std::fmt;

use quorate::state::TypeStatus;

use super::writer::{Labels, Writer, label};

/// The status of each type in each group.
#[derive(Debug)]
pub(super) struct Types(pub(super) Vec<TypeStatus>);

impl Types {
    pub(super) fn write(&self, to: &mut Writer<'_>) -> fmt::Result {
        to.gauges(
            "quorate_type_active_version",
            "The version of a type that the group uses; 0 if it accepts no commands yet.",
            self.series(|status| status.active_version.unwrap_or(0).into()),
        )?;
        to.gauges(
            "quorate_type_program_version",
            "The version of a type that the node's program has.",
            self.series(|status| status.program_version.into()),
        )?;
        to.gauges(
            "quorate_type_lagging_members",
            "Members that have not announced that version and its commands.",
            self.series(|status| status.waits_for.len() as u64),
        )?;
        to.gauges(
            "quorate_type_values",
            "Namespaces with a value of the type.",
            self.series(|status| status.values),
        )?;
        to.gauges(
            "quorate_type_stored_bytes",
            "The size of the type's values in the node's last checkpoint.",
            self.series(|status| status.stored_bytes),
        )
    }

    fn series(&self, value: fn(&TypeStatus) -> u64) -> impl Iterator<Item = (Labels, u64)> {
        let labels = |it: &TypeStatus| [label("group", it.group), label("type", &it.name)].concat();
        self.0.iter().map(move |status| (labels(status), value(status)))
    }
}
