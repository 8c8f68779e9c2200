//! Object storage for backups and archives: a directory, or a server that speaks S3.
//!
//! A [`Store`] maps names to bytes. An object is complete or absent, and durable once
//! [`put`](Store::put) returns.

mod directory;
mod error;
mod location;
mod name;
mod object;
#[cfg(feature = "s3")]
mod s3;
mod store;

pub use error::StoreError;
pub use object::Object;
pub use store::Store;
