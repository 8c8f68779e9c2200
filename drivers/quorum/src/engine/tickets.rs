//! Tickets, which match the host's replies to the engine's requests.

/// The source of tickets for validations and log reads.
#[derive(Debug, Default)]
pub(crate) struct Tickets(u64);

impl Tickets {
    pub(super) const fn issue(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}
