//! Fault models and their quorum thresholds.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::parse_error::ParseError;

/// The kind of faults that the validators tolerate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(clippy::exhaustive_enums)]
pub enum FaultModel {
    /// Less than a third of the voting power may fail arbitrarily: send false messages, vote twice
    /// or stay silent.
    ///
    /// A quorum is more than two thirds. Three equal validators are therefore all needed, and
    /// tolerating one failure takes at least four.
    Byzantine,
    /// Less than half of the voting power may crash, and no validator may be Byzantine.
    ///
    /// A quorum is more than half. A single Byzantine validator can break safety.
    Crash,
}

impl FaultModel {
    /// Returns whether `power` out of `total` is a quorum.
    pub const fn is_quorum(self, power: u64, total: u64) -> bool {
        match self {
            Self::Byzantine => power * 3 > total * 2,
            Self::Crash => power * 2 > total,
        }
    }

    /// Returns whether `power` out of `total` must include an honest validator.
    pub const fn has_honest(self, power: u64, total: u64) -> bool {
        match self {
            Self::Byzantine => power * 3 > total,
            Self::Crash => power > 0,
        }
    }

    /// Returns how much voting power out of `total` may fail.
    pub const fn tolerates(self, total: u64) -> u64 {
        match self {
            Self::Byzantine => total.saturating_sub(1) / 3,
            Self::Crash => total.saturating_sub(1) / 2,
        }
    }

    /// Returns the name used in configuration files. The names must not change.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Byzantine => "byzantine",
            Self::Crash => "crash",
        }
    }

    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Byzantine => 1,
            Self::Crash => 2,
        }
    }

    pub(crate) fn from_code(code: u8) -> Option<Self> {
        [Self::Byzantine, Self::Crash].into_iter().find(|model| model.code() == code)
    }
}

impl fmt::Display for FaultModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for FaultModel {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Byzantine, Self::Crash]
            .into_iter()
            .find(|model| model.name() == text)
            .ok_or_else(|| ParseError::UnknownFaultModel(text.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_thresholds_match_fault_model() {
        // Model, number of validators of power 1, quorum size, tolerated failures.
        for (model, count, needed, may_fail) in [
            (FaultModel::Byzantine, 1, 1, 0),
            (FaultModel::Byzantine, 2, 2, 0),
            (FaultModel::Byzantine, 3, 3, 0),
            (FaultModel::Byzantine, 4, 3, 1),
            (FaultModel::Byzantine, 6, 5, 1),
            (FaultModel::Byzantine, 7, 5, 2),
            (FaultModel::Crash, 1, 1, 0),
            (FaultModel::Crash, 2, 2, 0),
            (FaultModel::Crash, 3, 2, 1),
            (FaultModel::Crash, 4, 3, 1),
            (FaultModel::Crash, 5, 3, 2),
        ] {
            let least = (0..=count).find(|power| model.is_quorum(*power, count));
            assert_eq!(least, Some(needed), "{model} {count}");
            assert_eq!(model.tolerates(count), may_fail, "{model} {count}");
            assert!(model.is_quorum(count - may_fail, count));
            assert!(!model.is_quorum(count - may_fail - 1, count));
        }
    }

    #[test]
    fn two_quorums_share_an_honest_validator() {
        for model in [FaultModel::Byzantine, FaultModel::Crash] {
            for total in 1..100 {
                let least = (0..=total).find(|power| model.is_quorum(*power, total)).unwrap();
                let shared = 2 * least - total;
                assert!(model.has_honest(shared, total), "{model} of {total}");
                assert!(model == FaultModel::Crash || shared > model.tolerates(total));
            }
        }
    }
}
