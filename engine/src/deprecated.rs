//! Former names of public items, kept so that existing programs compile.

#[doc(hidden)]
pub use crate::Responders as Callers;
#[doc(hidden)]
pub use crate::SubscriptionEndReason as SubscriptionOver;

/// Former name of [`crate::HistoryHash`].
#[deprecated(note = "renamed to `HistoryHash`")]
pub type Witness = crate::HistoryHash;

/// Former name of [`crate::PeerSet`].
#[deprecated(note = "renamed to `PeerSet`")]
pub type Reach = crate::PeerSet;

/// Former name of [`crate::panic_message`].
#[deprecated(note = "renamed to `panic_message`")]
pub fn panic_words(panic: &(dyn std::any::Any + Send)) -> &str {
    crate::panic_message(panic)
}

/// Former name of [`crate::catch_panic`].
#[deprecated(note = "renamed to `catch_panic`")]
pub fn caught<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    crate::catch_panic(work)
}

impl crate::Backlog {
    /// Former name of [`Self::is_disk_full`].
    #[deprecated(note = "renamed to `is_disk_full`")]
    pub const fn has_no_room(&self) -> bool {
        self.is_disk_full()
    }
}

impl crate::MemberList {
    /// Former name of [`Self::merge`].
    #[deprecated(note = "renamed to `merge`")]
    pub fn of_all<'a>(groups: impl IntoIterator<Item = &'a Self>) -> Self {
        Self::merge(groups)
    }
}

impl crate::SnapshotSource {
    /// Former name of [`Self::read_cached`].
    #[deprecated(note = "renamed to `read_cached`")]
    pub fn at_hand(&self, offset: u64, bytes_max: usize) -> Option<bytes::Bytes> {
        self.read_cached(offset, bytes_max)
    }
}

impl crate::Liveness {
    /// Former name of [`Self::tick`].
    #[deprecated(note = "renamed to `tick`")]
    pub fn look(
        &mut self,
        now: quorate_driver_api::Now,
    ) -> (bool, Vec<quorate_replicator::NodeId>) {
        self.tick(now)
    }
}

impl crate::PeerSet {
    /// Former name of [`Self::tick`].
    #[deprecated(note = "renamed to `tick`")]
    pub fn look(
        &mut self,
        now: quorate_driver_api::Now,
    ) -> Option<Vec<quorate_replicator::Member>> {
        self.tick(now)
    }

    /// Former name of [`Self::receive_members`].
    #[deprecated(note = "renamed to `receive_members`")]
    pub fn told(
        &mut self,
        now: quorate_driver_api::Now,
        from: quorate_replicator::NodeId,
        list: crate::MemberList,
    ) -> Option<Vec<quorate_replicator::Member>> {
        self.receive_members(now, from, list)
    }
}
