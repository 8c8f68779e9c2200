//! Whether a replica may serve.

pub(crate) mod agreement;
pub(crate) mod attempts;
pub(crate) mod comparison;
pub(crate) mod confirmation;
pub(crate) mod note;
pub(crate) mod peer_message;
pub(crate) mod skip_vote;
pub(crate) mod stopped;
