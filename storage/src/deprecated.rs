//! Former names of public items, kept so that existing programs compile.

impl crate::Pin {
    /// Former name of [`Self::scan_machine`].
    #[deprecated(note = "renamed to `scan_machine`")]
    pub fn look_at_machine(
        &self,
        visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), crate::CheckpointError> {
        self.scan_machine(visit)
    }

    /// Former name of [`Self::scan_host`].
    #[deprecated(note = "renamed to `scan_host`")]
    pub fn look_at_host(
        &self,
        visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), crate::CheckpointError> {
        self.scan_host(visit)
    }
}

impl crate::DataDir {
    /// Former name of [`Self::commit_switch`].
    #[deprecated(note = "renamed to `commit_switch`")]
    pub fn put_in_force(&mut self, begun: Self) -> Result<(), crate::DataDirError> {
        self.commit_switch(begun)
    }
}

#[cfg(feature = "sim-disk")]
impl crate::SimDisk {
    /// Former name of [`Self::flip_bits`].
    #[deprecated(note = "renamed to `flip_bits`")]
    pub fn rot(&self, path: &str, offset: u64, mask: u8) {
        self.flip_bits(path, offset, mask);
    }
}
