//! Runs the checks of a node on a value that the simulator holds.

use super::catalog::GroupTypes;
use super::codecs::Codec;
use super::context::Context;
use super::encoding::Encoding;
use super::image::Sketch;
use super::image_error::ImageError;
use super::replicated::Replicated;
use super::stored::Stored;

/// The checkpoints of one value.
#[derive(Debug, Default)]
pub struct Inspector {
    stored: Stored,
    group: GroupTypes,
}

impl Inspector {
    /// Stores `value` after the `step` that has given `reply`. Describes an unstable encoding in
    /// the value, the reply or the effects.
    ///
    /// # Errors
    ///
    /// A node could not store the value.
    pub fn inspect<T: Replicated>(
        &mut self,
        value: &T,
        step: &Context,
        reply: Option<&[u8]>,
    ) -> Result<Option<&str>, ImageError> {
        let id = (step.namespace().clone(), T::NAME);
        self.stored.update(&id, Some(Sketch::of(value, Encoding::Marked)?), &self.group)?;
        let in_reply = reply.and_then(|reply| Codec::of::<T::Reply>().find_unstable(reply));
        for (place, found) in [("the reply", in_reply), ("an effect", step.emitted.unstable())] {
            found.into_iter().for_each(|it| self.group.note_unstable(format_args!("{place}"), &it));
        }
        Ok(self.group.unstable.get().map(String::as_str))
    }
}
