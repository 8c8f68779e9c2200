//! The command line.

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

/// Compares quorate with etcd, openraft and a raw disk, and writes the results to one HTML page.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Measure only the rows whose names have all words of a filter, such as "put clients=16".
    #[arg(value_name = "FILTER")]
    filters: Vec<String>,
    /// Print the names of the rows instead of measuring them.
    #[arg(long)]
    pub(crate) list: bool,
    /// The number of turns of each system in a row.
    #[arg(long, default_value = "5")]
    pub(crate) turns: NonZeroUsize,
    /// How often each system loses its leader in a row "failover".
    #[arg(long, default_value = "10")]
    pub(crate) kills: NonZeroUsize,
    /// The length of a turn.
    #[arg(long, default_value = "2s", value_parser = humantime::parse_duration)]
    pub(crate) time: Duration,
    /// The number of keys in the rows "network", and the smallest in the rows "scale".
    #[arg(long, default_value = "10000")]
    pub(crate) keys: NonZeroU64,
    /// The number of keys in the rows that open a node.
    #[arg(long, default_value = "1000000")]
    pub(crate) opening_keys: NonZeroU64,
    /// The binary of quorate. By default, Cargo builds it from this repository.
    #[arg(long, value_name = "PATH")]
    pub(crate) quorate: Option<PathBuf>,
    /// Another binary of quorate that takes turns in the rows over the network. May be repeated.
    #[arg(long, value_name = "PATH")]
    pub(crate) compare: Vec<PathBuf>,
    /// The binary of etcd, 3.5 or newer. By default, that in PATH if there is one.
    #[arg(long, value_name = "PATH")]
    pub(crate) etcd: Option<PathBuf>,
    /// A directory on the disk to measure. By default, Cargo's target directory.
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// The page to write. By default, peers.html in Cargo's target directory.
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
}

impl Arguments {
    /// Returns whether the filters select the row `id`.
    pub(crate) fn selects(&self, id: &str) -> bool {
        let has = |word: &str| id.split(' ').any(|own| own == word);
        self.filters.is_empty() || self.filters.iter().any(|it| it.split_whitespace().all(has))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_needs_all_whole_words_of_one_filter() {
        let arguments = Arguments::parse_from(["peers", "put clients=1", "opening"]);
        assert!(arguments.selects("network put loop=closed clients=1"));
        assert!(arguments.selects("opening state=imported"));
        assert!(!arguments.selects("network put loop=closed clients=16"));
        assert!(!arguments.selects("network get loop=closed clients=1"));
    }
}
