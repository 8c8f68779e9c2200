//! The refusals of a key space.

use quorate_shard::Refusal;

/// Why a key space has refused an operation or a query. The numbers are the codes in
/// [`Refusal::Other`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// The revision is before the oldest readable one.
    Compacted = 240,
    /// The revision is after the newest one.
    FutureRevision = 241,
    /// A put keeps the value or the lease of a key that does not exist.
    KeyNotFound = 242,
    /// The lease does not exist.
    LeaseNotFound = 243,
    /// The lease exists already.
    LeaseExists = 244,
    /// The TTL exceeds [`TTL_MAX`](crate::etcd::limits::TTL_MAX).
    TtlTooLarge = 245,
    /// Other operations of the same batch have examined too many rows. A retry may succeed.
    Busy = 246,
    /// The staged part of the transaction has expired.
    PartMissing = 247,
    /// The key space serves nobody, because it is being imported.
    Importing = 248,
    /// An import needs a key space that is unused, or that an import has begun to fill.
    InUse = 249,
    /// Another run of the import has taken over.
    Superseded = 250,
}

/// These texts are hashed into the history and must not change.
const TEXTS: [(Failure, &str); 11] = [
    (Failure::Compacted, "the revision is compacted"),
    (Failure::FutureRevision, "the revision is in the future"),
    (Failure::KeyNotFound, "the key does not exist"),
    (Failure::LeaseNotFound, "the lease does not exist"),
    (Failure::LeaseExists, "the lease exists already"),
    (Failure::TtlTooLarge, "the TTL is too large"),
    (Failure::Busy, "the batch has examined too many rows"),
    (Failure::PartMissing, "the first part of the transaction has expired"),
    (Failure::Importing, "the key space is being imported"),
    (Failure::InUse, "the key space is in use"),
    (Failure::Superseded, "another import has taken over"),
];

impl Failure {
    /// Returns the failure that `refusal` holds, if any.
    pub fn of(refusal: &Refusal) -> Option<Self> {
        let Refusal::Other { code, .. } = refusal else { return None };
        TEXTS.into_iter().map(|(failure, _)| failure).find(|failure| *failure as u16 == *code)
    }
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        let (_, text) = TEXTS[failure as usize - Failure::Compacted as usize];
        Self::Other { code: failure as u16, detail: text.into() }
    }
}
