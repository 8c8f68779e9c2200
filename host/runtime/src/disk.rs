//! The files of a running node: their space, their corruption, and the programs that may use them.

pub(crate) mod build_id;
pub(crate) mod damage;
pub(crate) mod databases;
pub(crate) mod edits;
pub(crate) mod files;
pub(crate) mod founding;
pub(crate) mod generated_key;
pub(crate) mod notes;
pub(crate) mod room;
pub(crate) mod scratch;
