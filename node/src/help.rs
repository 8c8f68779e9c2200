//! The help of a program, and what is generated from it.

pub(crate) mod command_list;
pub(crate) mod definition;
pub(crate) mod manual;
