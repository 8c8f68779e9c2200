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
    pub(crate) has_mistakes: bool,
    pub(crate) has_damage: bool,
    pub(crate) has_slow_links: bool,
}

impl Kind {
    /// Returns every kind. Validators draw their scenario from the seed where none is named.
    pub(crate) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for &driver in DriverName::value_variants() {
            let plain = Self {
                driver,
                scenario: None,
                workload: Workload::Keys,
                has_mistakes: false,
                has_damage: false,
                has_slow_links: false,
            };
            if matches!(driver, DriverName::Moves | DriverName::Replacements) {
                all.push(plain);
                continue;
            }
            let applies = |it: &&Workload| **it != Workload::Forming || driver == DriverName::Raft;
            let workloads = Workload::ALL.iter().filter(applies);
            all.extend(workloads.map(|&workload| Self { workload, ..plain }));
            all.push(Self { has_mistakes: true, ..plain });
            all.push(Self { has_damage: true, ..plain });
            all.extend(
                (driver != DriverName::Local).then_some(Self { has_slow_links: true, ..plain }),
            );
            if driver == DriverName::Quorum {
                all.extend(plain.with_each_scenario());
            }
        }
        all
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
        if self.has_mistakes {
            f.write_str(" --mistakes")?;
        }
        if self.has_damage {
            f.write_str(" --damage")?;
        }
        if self.has_slow_links {
            f.write_str(" --links")?;
        }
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
        }
    }
}
