//! Change files: proposals to change the validators, which operators approve.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use quorate::certificate::{
    CHANGE_PROPOSAL_BYTES_MAX, ChangeProposal, Genesis, SigningKey, ValidatorChange,
};

use crate::exit::Failure;
use crate::nodes::address::NodeAt;
use crate::terminal::output_file::{Access, write_new};

/// The change that adds a new node, in its directory.
pub(crate) const JOIN_FILE: &str = "join.change";

/// The initial voting power of a joining node. `member power` changes it.
const JOIN_POWER: u64 = 1;

/// Maximum size of a change file: the hex-encoded change plus its description.
const FILE_BYTES_MAX: u64 = 2 * CHANGE_PROPOSAL_BYTES_MAX as u64 + (64 << 10);

/// Builds a change proposal.
pub(crate) fn change_proposal(
    changes: Vec<ValidatorChange>,
    addresses: Vec<(u64, String)>,
) -> Result<ChangeProposal, Failure> {
    ChangeProposal::new(changes, addresses).map_err(Failure::usage)
}

/// Returns the change that adds a node.
pub(crate) fn join(
    genesis: &Genesis,
    at: &NodeAt,
    key: &SigningKey,
) -> Result<ChangeProposal, Failure> {
    let node = at.node.number();
    let add = ValidatorChange::add(&genesis.key_chain(), node, JOIN_POWER, key);
    let add = add.map_err(Failure::service)?;
    change_proposal(vec![add], vec![(node, at.address.to_string())])
}

/// Merges the changes in these files into one proposal.
pub(crate) fn read_all(files: &[PathBuf]) -> Result<ChangeProposal, Failure> {
    let change_proposals = files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
    ChangeProposal::merge(change_proposals).map_err(Failure::usage)
}

fn read(path: &Path) -> Result<ChangeProposal, Failure> {
    let mut text = String::new();
    let file = File::open(path).map_err(|error| Failure::file(path, &error))?;
    file.take(FILE_BYTES_MAX)
        .read_to_string(&mut text)
        .map_err(|error| Failure::file(path, &error))?;
    text.parse().map_err(|error| Failure::file(path, &error))
}

/// Writes a new file. An existing one may be awaiting approvals, and is never overwritten.
pub(crate) fn write(path: &Path, change_proposal: &ChangeProposal) -> Result<(), Failure> {
    let written = write_new(path, change_proposal.to_text().as_bytes(), Access::Public);
    written.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => {
            Failure::file(path, &"the file already exists; name a new file")
        }
        _ => Failure::file(path, &error),
    })
}
