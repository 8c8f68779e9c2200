//! Runs the rules of [`quorate_driver_raft::forming`] on a node that has the cluster's secret.
//!
//! ```text
//!   empty directory --enrol--> id --+--> transport --> driver --+--> Tender: introductions
//!   directory with data ------------'                           '--> Renewer: TLS certificate
//! ```

mod enrol;
mod renewer;
mod settings;
mod tender;

use std::sync::Arc;

use quorate_driver_raft::forming::{AddressBook, founder_ids};
use quorate_replicator::{Durability, NodeId, Replicator, Transport};

pub(crate) use renewer::Renewer;
pub(crate) use settings::Settings;
use tender::Tender;

use crate::network::Network;
use crate::note_file::NoteFile;
use crate::problems::Reports;
use crate::{Config, NodeError};

/// A node that knows its id and listens, but has no driver yet.
#[derive(Debug)]
pub(crate) struct Forming {
    pub(crate) transport: Arc<dyn Transport>,
    network: Arc<Network>,
    settings: Settings,
    book: AddressBook,
    file: NoteFile,
}

impl Forming {
    /// Sets the id, the cluster and the founders in `config`, and opens the transport. With an
    /// empty data directory, it first waits for the founders or for a member.
    pub(crate) async fn open(config: &mut Config) -> Result<Self, NodeError> {
        let settings = Settings::of(config)?;
        let file = NoteFile::new(config, "ADDRESSES");
        let stored = match config.node.durability {
            Durability::Disk => quorate_host::data_dir_info(&config.node.data_dir)?,
            Durability::Memory => None,
        };
        let numbers = |ids: Vec<NodeId>| ids.into_iter().map(NodeId::number).collect();
        let book = if stored.is_none() && config.node.create_if_missing {
            let enrolment = enrol::enrol(&settings, config.node.open_within).await?;
            config.node.id = enrolment.node.number();
            config.node.founders = numbers(enrolment.founders);
            enrolment.addresses
        } else {
            if config.node.founders.is_empty() {
                config.node.founders = numbers(founder_ids(settings.secret.founders().len()));
            }
            let mut book = AddressBook::parse(&file.read());
            settings.network.peers.iter().for_each(|(node, at)| book.assume(*node, at));
            if book == AddressBook::default() {
                book = AddressBook::of_founders(settings.secret.founders());
            }
            book
        };
        config.node.cluster = settings.secret.cluster().to_string();
        let peers = book.iter().map(|(node, address)| (node, address.to_owned())).collect();
        let (transport, network) = settings.bind(NodeId::new(config.node.id), peers)?;
        Ok(Self { transport, network, settings, book, file })
    }

    /// Starts the tasks, which end with the transport.
    pub(crate) fn start(
        self,
        replicator: &Arc<dyn Replicator>,
        reports: &Arc<Reports>,
    ) -> Arc<Renewer> {
        let Self { network, settings, book, file, .. } = self;
        let renewer = Arc::new(Renewer::new(&settings, &network, reports));
        network.spawn(Arc::clone(&renewer).run());
        let tender = Arc::new(Tender::new(settings, book, &network, replicator));
        network.answer_introductions(Arc::clone(&tender) as _);
        network.spawn(tender.run(file, Arc::clone(reports)));
        renewer
    }
}
