//! The commands that create the files of a cluster.

mod admin;
pub(crate) mod arguments;
pub(crate) mod card;
pub(crate) mod certs;
pub(crate) mod cluster;
mod files;
pub(crate) mod founding;
pub(crate) mod init_cluster;
pub(crate) mod own_keys;
pub(crate) mod revoke;
pub(crate) mod rotate;
pub(crate) mod token;
pub(crate) mod tolerance;
