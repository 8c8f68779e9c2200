//! Sets up and runs quorate nodes with the commands that an operator uses.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use quorate_client::ClientConfig;

use crate::server::{self, Server};

/// The files of a cluster on the loopback interface.
#[derive(Debug)]
pub(crate) struct Deployment {
    program: PathBuf,
    directory: PathBuf,
}

impl Deployment {
    /// Creates the files of `nodes` nodes below `parent`. `options` are those of `init-cluster`.
    pub(crate) fn create(
        program: &Path,
        parent: &Path,
        options: &[&str],
        nodes: u64,
    ) -> Result<Self> {
        // Keep all sockets open until the last one is bound, so that the ports differ.
        let bind = |_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        let has_udp = |tcp: &io::Result<TcpListener>| {
            !tcp.as_ref().is_ok_and(|tcp| tcp.local_addr().and_then(UdpSocket::bind).is_err())
        };
        let sockets = (0..).map(bind).filter(has_udp).take(nodes as usize);
        let sockets: Vec<_> = sockets.collect::<Result<_, _>>()?;
        let entry =
            |(node, socket): (u64, &TcpListener)| Ok(format!("n{node}={}", socket.local_addr()?));
        let entries: Vec<_> = (1..).zip(&sockets).map(entry).collect::<Result<_>>()?;
        let directory = parent.join("quorate");
        let mut command = server::command(program);
        command.args(["init-cluster", "--nodes", &entries.join(",")]).args(options);
        Server::start(command.arg("--out").arg(&directory), parent.join("init.log"))?.finish()?;
        Ok(Self { program: program.into(), directory })
    }

    /// Starts the binary with the configuration of `node`. `complete` adds the command.
    pub(crate) fn start(
        &self,
        node: u64,
        complete: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Result<Server> {
        let mut command = server::command(&self.program);
        command.arg("--config").arg(self.directory.join(format!("n{node}/node.toml")));
        Server::start(complete(&mut command), self.directory.join(format!("n{node}.log")))
    }

    pub(crate) fn serve(&self, node: u64) -> Result<Server> {
        self.start(node, |command| command.arg("serve"))
    }

    pub(crate) fn client_config(&self) -> Result<ClientConfig> {
        Ok(ClientConfig::from_file(self.directory.join("client/client.toml"))?)
    }
}
