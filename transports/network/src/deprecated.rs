//! Former names of public items, kept so that existing programs compile.

impl crate::CertificateInfo {
    /// Former name of [`Self::needs_renewal`].
    #[deprecated(note = "renamed to `needs_renewal`")]
    pub fn is_late(&self, now: std::time::SystemTime) -> bool {
        self.needs_renewal(now)
    }
}

impl<P: crate::protocol::Protocol> crate::NetworkTransport<P> {
    /// Former name of [`Self::local_addr`].
    #[deprecated(note = "renamed to `local_addr`")]
    pub fn listens_on(&self) -> std::net::SocketAddr {
        self.local_addr()
    }
}
