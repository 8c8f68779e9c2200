//! The commands that deal with a mistake of the application.

pub(crate) mod arguments;
pub(crate) mod compare;
pub(crate) mod repair;
pub(crate) mod skip;
