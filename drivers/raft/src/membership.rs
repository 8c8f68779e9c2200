//! Members and membership changes.

mod members;

pub(crate) use self::members::*;
