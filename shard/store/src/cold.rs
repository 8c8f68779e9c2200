//! Cold namespaces, whose rows and changes rest in a [scratch file](crate::store::scratch). See
//! decision 0060.

pub(crate) mod cooling;
pub(crate) mod limits;
