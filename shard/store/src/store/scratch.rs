//! The scratch file, in which the rows and changes of [cold](crate::cold) namespaces rest.

pub(crate) mod file;
pub(crate) mod space;
pub(crate) mod status;
pub(crate) mod store;
pub(crate) mod stub;
