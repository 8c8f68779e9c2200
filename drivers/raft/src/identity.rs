//! How a data directory becomes a member.

pub(crate) mod founding;
