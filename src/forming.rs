//! Runs the rules of [`quorate_driver_raft::forming`] on a node that has the cluster's secret.
//!
//! The *secret* is a key that all nodes share. The *founders* are the nodes that create the
//! cluster, and a *founding* is one such creation, with a random id. Other nodes *enrol*: they get
//! an id from the cluster.
//!
//! ```text
//!   empty directory --enrol--> id --+--> transport --> driver --+--> Tender: introductions
//!   directory with data ------------'                           '--> Renewer: TLS certificate
//! ```

mod enrol;
mod member_sync;
mod problems;
mod renewer;
mod settings;

use std::sync::Arc;

use quorate_driver_raft::forming::{AddressBook, founder_ids};
use quorate_replicator::{Backend, Bytes, Durability, NodeId, OpenError, Transport};
use quorate_transport_quic::{IntroductionRefusal, Introductions};

use member_sync::MemberSync;
pub(crate) use renewer::Renewer;
pub(crate) use settings::Settings;

use crate::network::Network;
use crate::problems::Reports;
use crate::stage_task::StageTask;
use crate::start_file::{self, BoundFile, StartFile};
use crate::tasks::Tasks;
use crate::{Config, NodeError};

/// The file that records which founding of the cluster the data belongs to.
const FOUNDING: &str = "FOUNDING";

const ADDRESSES: &str = "ADDRESSES";

/// Returns the stored founding and addresses.
pub(crate) fn stored(config: &Config) -> Result<(Option<u64>, AddressBook), OpenError> {
    let founding = BoundFile::read(config, FOUNDING)?.map(|it| it.parse()).transpose();
    let book = AddressBook::parse(&start_file::read(config, ADDRESSES)?.unwrap_or_default());
    Ok((founding.map_err(|_| start_file::corrupt(FOUNDING))?, book))
}

/// A start that waits longer for the name server says so.
const SILENT_LOOKUP_MAX: std::time::Duration = std::time::Duration::from_secs(1);

/// A node that knows its id and listens, but has no driver yet.
#[derive(Debug)]
pub(crate) struct Forming {
    pub(crate) transport: Arc<dyn Transport>,
    network: Arc<Network>,
    settings: Settings,
    book: AddressBook,
}

impl Forming {
    /// Sets the id, the cluster and the founders in `config`, and opens the transport. With an
    /// empty data directory, it first waits for the founders or for a member.
    pub(crate) async fn open(config: &mut Config) -> Result<Self, NodeError> {
        let mut settings = Settings::of(config)?;
        // Choosing between IPv4 and IPv6 needs DNS lookups. Log if they are slow, and keep waiting.
        if tokio::time::timeout(SILENT_LOOKUP_MAX, settings.fit_listen_address()).await.is_err() {
            tracing::warn!("waits for the name server to resolve {:?}", settings.seeds());
            settings.fit_listen_address().await;
        }
        let info = match config.node.durability {
            Durability::Disk => quorate_host::data_dir_info(&config.node.data_dir)?,
            Durability::Memory => None,
        };
        let numbers = |ids: Vec<NodeId>| ids.into_iter().map(NodeId::number).collect();
        // Find the addresses of the peers. A node without data enrols, which also gives it its id.
        let book = if info.is_none() && config.node.create_if_missing {
            let enrolment = enrol::enrol(config, &mut settings).await?;
            (settings.own.founding, settings.own.is_new) = (enrolment.founding, true);
            config.node.id = enrolment.node.number();
            config.node.founders = numbers(enrolment.founders);
            enrolment.addresses
        } else {
            if config.node.founders.is_empty() {
                config.node.founders = numbers(founder_ids(settings.secret.founders().len()));
            }
            // Prefer stored addresses to configured ones. Without either, use those of the
            // founders.
            let mut book;
            (settings.own.founding, book) = stored(config)?;
            settings.network.peers.iter().for_each(|(node, at)| book.assume(*node, at));
            if book == AddressBook::default() {
                book = AddressBook::of_founders(settings.secret.founders());
            }
            book
        };
        config.node.cluster = settings.secret.cluster().to_string();
        let peers = book.iter().map(|(node, address)| (node, address.to_owned())).collect();
        let (transport, network) = settings.bind(NodeId::new(config.node.id), peers)?;
        // Refuse to start if another process runs as this member: both would vote under one id.
        if let Some(address) = book.get(network.node())
            && runs_at(address, &network, &settings).await
        {
            transport.close().await;
            let problem = format!(
                "it is a copy of {}, which runs at {address}; for a drill, run `quorate recover` \
                 on the copy first",
                network.node()
            );
            return Err(OpenError::Directory {
                directory: config.node.data_dir.display().to_string(),
                problem,
            }
            .into());
        }
        Ok(Self { transport, network, settings, book })
    }

    /// Returns the administrators from the `admin:` line of the secret, or an empty text.
    pub(crate) fn admin(&self) -> &str {
        self.settings.secret.admin()
    }

    /// Returns the transport for a node that starts no driver because its data is corrupt. The
    /// transport refuses each introduction, the greeting between nodes with the secret, with that
    /// reason.
    pub(crate) fn into_damaged(self) -> Arc<dyn Transport> {
        #[derive(Debug)]
        struct Damaged;

        impl Introductions for Damaged {
            fn answer(&self, _: &[u8]) -> Result<Bytes, IntroductionRefusal> {
                Err(IntroductionRefusal::Damaged)
            }
        }

        self.network.answer_introductions(Arc::new(Damaged));
        self.transport
    }

    /// Starts the tasks, which end with the transport.
    pub(crate) fn start(
        self,
        config: &Config,
        backend: &Arc<dyn Backend>,
        life: Arc<StageTask>,
        reports: &Arc<Reports>,
        tasks: &Tasks,
    ) -> Arc<Renewer> {
        let Self { network, settings, book, .. } = self;
        let renewer = Arc::new(Renewer::new(&settings, &network, reports));
        network.spawn(tasks.guard(Arc::clone(&renewer).run()));
        let tender = Arc::new(MemberSync::new(settings, book, &network, backend, life));
        network.answer_introductions(Arc::clone(&tender) as _);
        let (addresses, founding) =
            (StartFile::new(config, ADDRESSES), BoundFile::new(config, FOUNDING));
        network.spawn(tasks.guard(tender.run(addresses, founding, Arc::clone(reports))));
        renewer
    }
}

/// Returns whether another process at `address` runs as the same member as this node. Both would
/// vote under one id.
async fn runs_at(address: &str, network: &Network, settings: &Settings) -> bool {
    if settings.own.founding.is_none() || network.is_at(address).await {
        return false;
    }
    let answers =
        settings::introduce(network, &settings.own.probe(), [address.into()].into()).await;
    answers
        .values()
        .flatten()
        .any(|it| (it.node, it.founding) == (Some(network.node()), settings.own.founding))
}
