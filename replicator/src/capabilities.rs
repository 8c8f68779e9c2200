//! What a driver tolerates and offers.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The faults that a driver tolerates, and the optional features that it offers. Hosts and clients
/// adapt their behaviour to this declaration.
///
/// ```
/// # use quorate_replicator::{Capabilities, Capability, Tolerance};
/// const STATED: Capabilities = Capabilities::new(Tolerance::Crashes, &[Capability::Repair]);
/// assert!(STATED.lacking().eq([Capability::MemberChanges, Capability::TakeOver]));
/// ```
// Nodes send this to clients, so the numbers of the variants below must not change.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities {
    tolerance: u8,
    /// One bit for each [`Capability`].
    offers: u32,
}

/// The faults of other members under which a driver stays correct.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Tolerance {
    /// There are no other members.
    SingleNode = 0,
    /// Members may crash, but are never Byzantine, and a majority of the voters decides. The
    /// majority also outvotes a node whose state differs, which then stops.
    Crashes = 1,
    /// Members may be Byzantine (malicious). A node is not trusted to report a client's name, so
    /// the client must sign that name. A client also does not rely on a single node to move a
    /// namespace.
    Lies = 2,
}

/// An optional part of a driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Capability {
    /// A node whose state was set aside gets a snapshot: `Engine::request_snapshot`.
    Repair = 0,
    /// Members can be added and removed: `Admin::Change`.
    MemberChanges = 1,
    /// The driver starts from a backup, or from another driver's data: `EngineDriver::inherit`.
    TakeOver = 2,
}

impl Capabilities {
    /// Declares that a driver has this `tolerance`, and the `offered` features.
    pub const fn new(tolerance: Tolerance, mut offered: &[Capability]) -> Self {
        let mut offers = 0;
        while let [first, rest @ ..] = offered {
            (offers, offered) = (offers | 1 << *first as u32, rest);
        }
        Self { tolerance: tolerance as u8, offers }
    }

    /// Returns the faults that the driver tolerates. An unknown value from a later release counts
    /// as `Tolerance::Lies`.
    pub fn tolerance(self) -> Tolerance {
        let mut trusting = [Tolerance::SingleNode, Tolerance::Crashes].into_iter();
        trusting.find(|it| *it as u8 == self.tolerance).unwrap_or(Tolerance::Lies)
    }

    /// Returns whether the driver offers `capability`.
    pub const fn offers(self, capability: Capability) -> bool {
        self.offers & 1 << capability as u32 != 0
    }

    /// Returns the capabilities that the driver lacks. For a single-node driver, this omits those
    /// that need other members.
    pub fn lacking(self) -> impl Iterator<Item = Capability> {
        let useful: &[_] = match self.tolerance() {
            Tolerance::SingleNode => &[Capability::TakeOver],
            _ => &[Capability::Repair, Capability::MemberChanges, Capability::TakeOver],
        };
        useful.iter().copied().filter(move |it| !self.offers(*it))
    }

    /// Returns whether the driver assumes that members may be [Byzantine](Tolerance::Lies).
    pub fn members_may_lie(self) -> bool {
        self.tolerance() == Tolerance::Lies
    }
}

impl fmt::Debug for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Capabilities")
            .field("tolerance", &self.tolerance())
            .field("lacking", &Vec::from_iter(self.lacking()))
            .finish()
    }
}

/// Writes a fixed word, which scripts may match.
impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SingleNode => "single_node",
            Self::Crashes => "crashes",
            Self::Lies => "lies",
        })
    }
}

/// Writes a fixed word, which scripts may match.
impl fmt::Display for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Repair => "repair",
            Self::MemberChanges => "member_changes",
            Self::TakeOver => "take_over",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_tolerance_is_not_trusted() {
        assert!(Capabilities::new(Tolerance::Lies, &[]).members_may_lie());
        assert!(!Capabilities::new(Tolerance::Crashes, &[]).members_may_lie());
        assert!(rmp_serde::from_slice::<Capabilities>(&[0x92, 9, 0]).unwrap().members_may_lie());
    }
}
