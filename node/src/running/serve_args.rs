//! The options of `quorate serve`.

use std::num::NonZeroUsize;

use clap::Args;
use quorate::setup::Address;

use crate::setup::arguments::QUIC;

#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// Create or join a cluster with this secret file from init-cluster
    ///
    /// Alternatively, put the text of the secret in QUORATE_SECRET.
    #[arg(long, value_name = "FILE")]
    secret: Option<String>,
    /// With a secret: more nodes to contact, besides the founders
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,..")]
    join: Vec<Address>,
    /// With a secret: the address to listen on [default: all interfaces, on the founders' port]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<String>,
    /// With a secret: the address at which the others reach this node [default: detected]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// With a secret: the node's role; a spare is a learner that replaces an unresponsive voter
    /// [default: voter]
    #[arg(long, value_name = "WORD", value_parser = ["voter", "learner", "spare"])]
    role: Option<String>,
    /// How nodes and clients connect [default: as configured; with a secret, quic]
    #[arg(long, value_name = "WORD", value_parser = [QUIC, "tcp"])]
    transport: Option<String>,
    /// Threads for connections and requests [default: half of the cores, from 1 to 4]
    #[arg(long, value_name = "N")]
    pub(crate) threads: Option<NonZeroUsize>,
    /// Also shut down when standard input closes, as it does when the parent process exits
    #[arg(long, hide = true)]
    pub(crate) until_stdin_ends: bool,
    /// Serve HTTP on this port of 127.0.0.1 without authentication, as a node of `quorate dev`
    #[arg(long, hide = true, requires = "until_stdin_ends")]
    pub(crate) dev_http_port: Option<u16>,
}

impl ServeArgs {
    /// Returns the name, the configuration key and the value of each flag that is given.
    pub(crate) fn settings(&self) -> Vec<(&'static str, &'static str, String)> {
        let join: Vec<_> = self.join.iter().map(ToString::to_string).collect();
        let join = (!join.is_empty()).then(|| format!("{join:?}"));
        let flags = [
            ("--secret", "cluster.secret_file", &self.secret),
            ("--join", "cluster.join", &join),
            ("--listen", "cluster.listen", &self.listen),
            ("--advertise", "cluster.advertise", &self.advertise),
            ("--role", "cluster.role", &self.role),
            ("--transport", "transport.kind", &self.transport),
        ];
        flags
            .into_iter()
            .filter_map(|(flag, key, value)| Some((flag, key, value.clone()?)))
            .collect()
    }
}
