//! Remembers the last steps of the application, so that a message about a difference can name them.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use super::registry::Registry;
use super::variants;

const STEPS_MAX: usize = 128;

/// How many different steps a message names.
const NAMED_MAX: usize = 4;

/// The first bytes of a command, which have its variant. Only a message decodes them.
type Prefix = [u8; 39];

/// The index, the type and the command of each step, oldest first.
#[derive(Debug, Default)]
pub(crate) struct RecentSteps(VecDeque<(u64, &'static str, Option<Prefix>)>);

impl RecentSteps {
    /// Adds a step. A deadline or a migration has no command.
    #[inline]
    pub(crate) fn add(&mut self, index: u64, name: &'static str, command: Option<&[u8]>) {
        if self.0.len() == STEPS_MAX {
            self.0.pop_front();
        }
        let prefix = command.map(|command| {
            let (mut prefix, length) = ([0; _], command.len().min(size_of::<Prefix>()));
            prefix[..length].copy_from_slice(&command[..length]);
            prefix
        });
        self.0.push_back((index, name, prefix));
    }

    /// Returns whether the newest step is in the batch at `index`.
    pub(crate) fn has(&self, index: u64) -> bool {
        self.0.back().is_some_and(|it| it.0 == index)
    }

    /// Names the steps in these batches. Of forgotten ones, it names the types.
    pub(crate) fn describe(
        &self,
        batches: RangeInclusive<u64>,
        registry: &Registry,
    ) -> Option<String> {
        let steps = self.0.iter().filter(|(index, ..)| batches.contains(index));
        let mut named = BTreeSet::from_iter(steps.map(|(_, name, prefix)| {
            let variant = |prefix| {
                registry.get(name).ok()?.definition.commands.get(variants::of_encoded(prefix)?)
            };
            match prefix.as_ref().map(|it| variant(&it[..])) {
                Some(Some(variant)) => format!("the command `{variant}` of type `{name}`"),
                Some(None) => format!("a command of type `{name}`"),
                None => format!("a deadline or migration of type `{name}`"),
            }
        }));
        if named.len() > NAMED_MAX || self.0.len() == STEPS_MAX && self.0[0].0 >= *batches.start() {
            named = registry.iter().map(|it| format!("a command of type `{}`", it.name)).collect();
        }
        named.into_iter().reduce(|all, next| all + " or " + &next)
    }
}
