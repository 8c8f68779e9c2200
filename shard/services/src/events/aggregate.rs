//! The typed state of a stream, and the changes that a command makes to it.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::events::{Append, Codec, CodecError};

/// A state that is folded from the events of one stream, starting at its default.
///
/// The state itself is the stream's snapshot. If a new version of the type cannot decode an old
/// snapshot, the executor folds the events again, unless they were trimmed.
pub trait Aggregate: Clone + Default + Serialize + DeserializeOwned {
    /// The events of the stream, usually an enum.
    type Event: Serialize + DeserializeOwned;

    /// The encoding of events and snapshots.
    type Codec: Codec;

    /// Returns the type under which an event is stored, and by which subscriptions select it.
    fn event_type(event: &Self::Event) -> &str;

    /// Folds an event into the state. The result must depend on nothing else.
    fn apply(&mut self, event: &Self::Event);
}

pub(crate) type Hook<A> = Box<dyn FnOnce(&A, &[<A as Aggregate>::Event]) + Send>;

/// The changes of one attempt of a [command](crate::events::Executor::execute). They are appended
/// atomically, or not at all.
pub struct Changes<A: Aggregate> {
    pub(crate) state: Arc<A>,
    pub(crate) events: Vec<A::Event>,
    pub(crate) hooks: Vec<Hook<A>>,
    /// The status, labels and time.
    append: Append,
}

impl<A: Aggregate> Changes<A> {
    pub(crate) fn new(state: Arc<A>) -> Self {
        let append = Append::default().at(SystemTime::now());
        Self { state, events: Vec::new(), hooks: Vec::new(), append }
    }

    /// Returns the state, including the events raised so far.
    pub fn state(&self) -> &A {
        &self.state
    }

    /// Adds an event, and applies it to the state.
    pub fn raise(&mut self, event: A::Event) {
        Arc::make_mut(&mut self.state).apply(&event);
        self.events.push(event);
    }

    /// Sets the stream's status. An empty one removes it.
    pub fn set_status(&mut self, status: impl Into<String>) {
        self.append.status = Some(status.into());
    }

    /// Sets a label of the stream. An empty value removes it.
    pub fn set_label(&mut self, label: impl Into<String>, value: impl Into<String>) {
        self.append.labels.push((label.into(), value.into()));
    }

    /// Replaces the current time as the [time](Append::at) of the events and the status.
    pub fn set_time(&mut self, time: SystemTime) {
        self.append = std::mem::take(&mut self.append).at(time);
    }

    /// Calls `hook` with the new state and the raised events, if this attempt succeeds.
    ///
    /// Hooks run in order, before the command returns. A panic in one hook does not affect the
    /// other hooks or the result. A crash can skip the hooks, so use a
    /// [subscription](crate::events::Subscription) for work that must not miss an event.
    pub fn on_success(&mut self, hook: impl FnOnce(&A, &[A::Event]) + Send + 'static) {
        self.hooks.push(Box::new(hook));
    }

    /// Encodes the changes. May be called only once.
    pub(crate) fn take_append(&mut self) -> Result<Append, CodecError> {
        self.events.iter().try_fold(std::mem::take(&mut self.append), |append, event| {
            Ok(append.typed_event(A::event_type(event), A::Codec::encode(event)?))
        })
    }
}

impl<A: Aggregate> fmt::Debug for Changes<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").field("events", &self.events.len()).finish_non_exhaustive()
    }
}
