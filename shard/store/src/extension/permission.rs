//! The permissions that operations need.

/// The rights that an operation needs; see [`Extension::permission`](crate::Extension::permission).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Permission {
    /// [`Write`](crate::access::Right::Write) on the namespace. The reply must not reveal stored
    /// values.
    Write,
    /// [`Write`](crate::access::Right::Write) and [`Read`](crate::access::Right::Read) on the
    /// namespace.
    ReadWrite,
    /// [`Admin`](crate::access::Right::Admin) on the namespace.
    Admin,
    /// [`Admin`](crate::access::Right::Admin) on all namespaces, because the operation affects
    /// more than its own.
    ClusterAdmin,
}
