//! Offline access to the validator changes and evidence that a stopped node has stored.

use bytes::Bytes;
use quorate_certificate::{Decided, Evidence, Genesis};
use quorate_driver_api::codec::Malformed;

use crate::mark::{Mark, MarkError};
use crate::state_record::StateRecord;

/// Returns the validator changes in a checkpoint's mark, each as header, body and certificate.
///
/// The result contains all changes up to the checkpoint's height, verified against the genesis.
///
/// # Errors
///
/// The mark is not valid for this group and genesis.
pub fn changes_in(genesis: &Genesis, group: u32, mark: &[u8]) -> Result<Vec<[Bytes; 3]>, String> {
    let describe = |error| match error {
        MarkError::Malformed(Malformed(problem)) => {
            format!("invalid checkpoint metadata: {problem}")
        }
        MarkError::Change(error) => format!("invalid checkpoint metadata: {error}"),
        MarkError::Validators => {
            "the checkpoint's validator set does not match its validator changes".to_owned()
        }
    };
    let mark = Mark::decode(&genesis.chain(group), mark);
    let mark = mark.map_err(|error| describe(MarkError::Malformed(error)))?;
    mark.history(genesis, group).map_err(describe)?;
    let mut changes = Vec::new();
    let own = |decided: Decided<'_>| {
        [decided.header, decided.body, decided.certificate].map(Bytes::copy_from_slice)
    };
    let read: Result<(), MarkError> = mark.changes.each(|decided| {
        changes.push(own(decided));
        Ok(())
    });
    read.map_err(describe).map(|()| changes)
}

/// Returns the evidence in the state record of a group's log.
///
/// # Errors
///
/// The state is not valid for this group and genesis.
pub fn evidence_in(genesis: &Genesis, group: u32, state: &[u8]) -> Result<Vec<Evidence>, String> {
    StateRecord::decode(&genesis.chain(group), state)
        .map(|record| record.evidence)
        .map_err(|_| "the state in the log is not valid for this genesis and group".to_owned())
}
