//! Tracks which code of the application runs, so that an operator can skip the step that panics.

use quorate_replicator::application::{Culprit, Step};

use super::catalog::ValueId;
use super::effect_id::EffectId;

/// The kind of step that runs on a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    /// Apply the command in this slot.
    Command(u32),
    /// Apply the command that the handler of this effect has returned. A skip still removes the
    /// effect, whose handler would return the command again.
    Completion(EffectId),
    Deadline,
    Migration,
}

#[derive(Debug, Default)]
pub(crate) struct Steps {
    /// The running step. It stays set after a panic, and so identifies the step that panicked.
    running: Option<(Task, ValueId)>,
    /// The names of the steps that the current batch leaves out.
    pub(crate) skipped: Vec<String>,
}

impl Steps {
    /// Notes that a step begins. Returns `false` if it must be left out.
    pub(super) fn begin(&mut self, task: Task, value: ValueId) -> bool {
        let runs = self.skipped.is_empty() || !self.skipped.contains(&name(task, &value));
        self.running = runs.then_some((task, value));
        runs
    }

    pub(super) fn end(&mut self) {
        self.running = None;
    }

    pub(crate) fn take_culprit(&mut self) -> Option<Culprit> {
        let (task, value) = self.running.take()?;
        let description = name(task, &value);
        let step = match task {
            Task::Command(slot) => Step::Frame(slot),
            Task::Completion(_) | Task::Deadline | Task::Migration => {
                Step::Value(description.clone())
            }
        };
        Some(Culprit { step, description })
    }
}

/// Members store and compare this text, so it must not change.
fn name(task: Task, (namespace, name): &ValueId) -> String {
    let task = match task {
        Task::Command(_) => "a command",
        Task::Completion(id) => &format!("the command for effect {id}"),
        Task::Deadline => "the deadline",
        Task::Migration => "the migration",
    };
    format!("{task} of type `{name}` in {namespace}")
}
