//! A cluster of quorate or etcd whose nodes can be lost and restarted.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_client::Client;
use rustix::process::Signal;
use tokio::runtime::Runtime;

use crate::common::cluster::NODES;
use crate::deployment::Deployment;
use crate::network::grpc::Channel;
use crate::network::store::Connection;
use crate::network::{etcd, quorate};
use crate::server::{self, Server};

/// How long a node may take for a put while the cluster settles.
const PUT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Quorate { driver: &'static str, transport: &'static str, api: Api },
    Etcd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Api {
    Native,
    Etcd,
}

/// How a node is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    Killed,
    Silent,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Killed { "killed" } else { "silent" })
    }
}

pub(super) struct Cluster {
    launcher: Launcher,
    /// The address of each node's etcd API.
    addresses: Vec<SocketAddr>,
    servers: Vec<Server>,
}

enum Launcher {
    Quorate(Deployment, Api),
    Etcd { program: PathBuf, directory: PathBuf, peers: Vec<SocketAddr> },
}

impl Cluster {
    pub(super) fn start(program: &Path, directory: &Path, kind: Kind) -> Result<Self> {
        std::fs::create_dir(directory)?;
        let is_quorum = matches!(kind, Kind::Quorate { driver: "quorum", .. });
        let nodes = NODES + u64::from(is_quorum);
        let launcher = match kind {
            Kind::Quorate { driver, transport, api } => {
                let options = ["--driver", driver, "--transport", transport];
                Launcher::Quorate(Deployment::create(program, directory, &options, nodes)?, api)
            }
            Kind::Etcd => {
                let peers = etcd::free_addresses(nodes)?;
                Launcher::Etcd { program: program.into(), directory: directory.into(), peers }
            }
        };
        let addresses = etcd::free_addresses(nodes)?;
        let mut cluster = Self { launcher, addresses, servers: Vec::new() };
        cluster.servers =
            (0..nodes as usize).map(|it| cluster.launch(it)).collect::<Result<_>>()?;
        Ok(cluster)
    }

    fn launch(&self, index: usize) -> Result<Server> {
        let address = self.addresses[index];
        match &self.launcher {
            Launcher::Quorate(deployment, _) => deployment.start(index as u64 + 1, |command| {
                command.arg("serve").env("QUORATE_ETCD_LISTEN", address.to_string()).envs([
                    ("QUORATE_ETCD_TLS", "off"),
                    ("QUORATE_ETCD_ANONYMOUS_PRINCIPAL", "client"),
                ])
            }),
            Launcher::Etcd { program, directory, peers } => {
                etcd::launch(program, directory, (index, address), peers, None)
            }
        }
    }

    pub(super) const fn api(&self) -> Api {
        match self.launcher {
            Launcher::Quorate(_, api) => api,
            Launcher::Etcd { .. } => Api::Etcd,
        }
    }

    /// Waits until all nodes write. Returns the leader, and a connection that outlasts it.
    pub(super) fn connect(&mut self, runtime: &Runtime) -> Result<(usize, Arc<dyn Connection>)> {
        let Self { launcher, addresses, servers } = self;
        let attempt = async || -> Result<(usize, Arc<dyn Connection>)> {
            let mut channels = Vec::new();
            for address in addresses.iter() {
                channels.push(Channel::connect(*address, None).await?);
                write(&channels[channels.len() - 1]).await?;
            }
            let mut leader = None;
            for (index, channel) in channels.iter().enumerate() {
                leader = channel.leads().await?.then_some(index).or(leader);
            }
            let leader = leader.context("no node leads")?;
            let Launcher::Quorate(deployment, Api::Native) = &*launcher else {
                let survivor = channels.swap_remove((leader + 1) % addresses.len());
                return Ok((leader, Arc::new(survivor) as Arc<dyn Connection>));
            };
            let link = quorate::Link::new(Client::connect(deployment.client_config()?).await?, 1)?;
            write(&link).await?;
            Ok((leader, Arc::new(link)))
        };
        server::wait_for(servers, Duration::from_millis(100), |_| runtime.block_on(attempt()))
    }

    /// Takes a node away with a signal, and returns the time of that signal.
    pub(super) fn lose(&self, index: usize, loss: Loss) -> Result<Instant> {
        self.servers[index].signal(if loss == Loss::Killed {
            Signal::KILL
        } else {
            Signal::STOP
        })?;
        Ok(Instant::now())
    }

    pub(super) fn restart(&mut self, index: usize) -> Result<()> {
        drop(self.servers.remove(index));
        self.servers.insert(index, self.launch(index)?);
        Ok(())
    }
}

async fn write(connection: &dyn Connection) -> Result<()> {
    let put = connection.put(Bytes::from_static(b"0"), Bytes::from_static(b"v"));
    tokio::time::timeout(PUT_TIMEOUT, put).await?
}
