//! Selects events of the feed.

use quorate_shard::Refusal;
use serde::{Deserialize, Serialize};

use crate::events::bounded;
use crate::events::keys::check_name;
use crate::events::limits::FILTER_TYPES_MAX;

/// Which events a subscription or a consumer group gets. An event must meet all conditions that are
/// set; the default filter selects all events.
///
/// ```
/// use quorate_services::events::Filter;
///
/// let payments = Filter::default().prefix("order-").event_type("paid").event_type("refunded");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Filter {
    /// The name of the stream.
    pub stream: Option<String>,
    /// The beginning of the stream's name.
    pub prefix: String,
    /// The event has one of these types, unless the list is empty.
    #[serde(deserialize_with = "bounded::list::<FILTER_TYPES_MAX, _, _>")]
    pub event_types: Vec<String>,
    /// A label and its value, which the stream has when the event is read.
    pub label: Option<(String, String)>,
}

impl Filter {
    /// Selects the events of one stream.
    #[must_use]
    pub fn stream(mut self, name: impl Into<String>) -> Self {
        self.stream = Some(name.into());
        self
    }

    /// Selects the events of streams whose names start with `prefix`.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Adds a type to those that are selected.
    #[must_use]
    pub fn event_type(mut self, name: impl Into<String>) -> Self {
        self.event_types.push(name.into());
        self
    }

    /// Selects the events of streams that have this label when the event is read.
    #[must_use]
    pub fn label(mut self, label: impl Into<String>, value: impl Into<String>) -> Self {
        self.label = Some((label.into(), value.into()));
        self
    }

    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let types = self.event_types.len() as u64;
        Refusal::at_most("number of event types", types, FILTER_TYPES_MAX as u64)?;
        let prefix = Some(&self.prefix).filter(|prefix| !prefix.is_empty());
        let label = self.label.iter().flat_map(|(label, value)| [label, value]);
        let mut names = self.stream.iter().chain(prefix).chain(&self.event_types).chain(label);
        names.try_for_each(|name| check_name(name))
    }

    /// Returns whether the conditions on the name hold for `stream`.
    pub(crate) fn has_stream(&self, stream: &str) -> bool {
        stream.starts_with(&self.prefix) && self.stream.as_ref().is_none_or(|name| name == stream)
    }

    pub(crate) fn has_type(&self, event_type: Option<&str>) -> bool {
        self.event_types.is_empty()
            || self.event_types.iter().any(|name| Some(name.as_str()) == event_type)
    }
}
