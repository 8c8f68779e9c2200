//! All that determines a run besides its seed.

use std::fmt;

use clap::ValueEnum as _;
use quorate_sim::{Scenario, Violation, Workload};

use crate::driver_name::DriverName;

/// A kind of run. It displays as the arguments that select it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kind {
    pub(crate) driver: DriverName,
    pub(crate) scenario: Option<Scenario>,
    pub(crate) workload: Workload,
    pub(crate) trouble: Option<Trouble>,
}

/// What a run of whole nodes must cope with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    Mistakes,
    Damage,
    SlowLinks,
    SlowDisks,
    SmallVolumes,
    Pairs,
    LaggingHandlers,
}

impl Kind {
    /// Returns every kind. Validators draw their scenario from the seed where none is named.
    pub(crate) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for &driver in DriverName::value_variants() {
            let plain = Self { driver, scenario: None, workload: Workload::Keys, trouble: None };
            if matches!(driver, DriverName::Moves | DriverName::Replacements) {
                all.push(plain);
                continue;
            }
            let applies = |it: &&Workload| **it != Workload::Forming || driver == DriverName::Raft;
            let workloads = Workload::ALL.iter().filter(applies);
            all.extend(workloads.map(|&workload| Self { workload, ..plain }));
            let with = |trouble| Self { trouble: Some(trouble), ..plain };
            all.extend([Trouble::Mistakes, Trouble::Damage, Trouble::SmallVolumes].map(with));
            all.push(with(Trouble::LaggingHandlers));
            if driver != DriverName::Local {
                all.extend([Trouble::SlowLinks, Trouble::SlowDisks, Trouble::Pairs].map(with));
            }
            if driver == DriverName::Quorum {
                all.extend(plain.with_each_scenario());
            }
        }
        all
    }

    /// Returns whether the simulator can run this combination of arguments.
    pub(crate) fn is_supported(self) -> bool {
        Self::all().contains(&Self { scenario: None, ..self })
            && (self.scenario.is_none() || self.driver == DriverName::Quorum)
    }

    pub(crate) fn with_each_scenario(self) -> impl Iterator<Item = Self> {
        Scenario::ALL.iter().map(move |&it| Self { scenario: Some(it), ..self })
    }

    /// Describes a violation, and the command that replays it.
    pub(crate) fn failure(self, seed: u64, violation: &Violation) -> String {
        format!(
            "{self} --seed {seed}: VIOLATION: {violation}\n\
             replay it: cargo run --profile sim -p quorate-sim -- {self} --seed {seed} --trace"
        )
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let driver = self.driver.to_possible_value().expect("no driver is hidden");
        write!(f, "--driver {}", driver.get_name())?;
        f.write_str(match self.trouble {
            None => "",
            Some(Trouble::Mistakes) => " --mistakes",
            Some(Trouble::Damage) => " --damage",
            Some(Trouble::SlowLinks) => " --links",
            Some(Trouble::SlowDisks) => " --slow-disks",
            Some(Trouble::SmallVolumes) => " --volumes",
            Some(Trouble::Pairs) => " --pairs",
            Some(Trouble::LaggingHandlers) => " --frames",
        })?;
        if self.workload != Workload::Keys {
            write!(f, " --workload {}", self.workload.name())?;
        }
        self.scenario.map_or(Ok(()), |it| write!(f, " --scenario {}", it.name()))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::Arguments;

    #[test]
    fn printed_arguments_select_the_same_kind() {
        for kind in Kind::all() {
            let command = format!("quorate-sim {kind} --seed 7 --trace");
            assert_eq!(Arguments::try_parse_from(command.split(' ')).unwrap().kind(), kind);
            assert!(kind.is_supported(), "{kind}");
        }
    }

    #[test]
    fn other_combinations_are_unsupported() {
        for arguments in [
            "--driver local --slow-disks",
            "--driver local --pairs",
            "--driver moves --damage",
            "--driver quorum --workload forming",
            "--driver raft --scenario changes",
        ] {
            let command = format!("quorate-sim {arguments}");
            let kind = Arguments::try_parse_from(command.split(' ')).unwrap().kind();
            assert!(!kind.is_supported(), "{arguments}");
        }
    }
}
