//! The cluster directory's copy of the revocations: a line with the id and the name of each.
//!
//! The copy is needed because the commands that issue certificates run without the cluster, and
//! because a restore may lose revocations.

use std::collections::BTreeSet;
use std::path::Path;

use quorate::access::Policy;
use quorate::setup::files::lock;

use super::REVOKED_FILE;
use crate::exit::Failure;
use crate::setup::files::{read_if_present, replace};

/// Returns a policy that has only the recorded revocations.
pub(crate) fn read(directory: &Path) -> Result<Policy, Failure> {
    let file = directory.join(REVOKED_FILE);
    parse(&file, &read_if_present(&file)?)
}

/// Like [`read`], for the `text` of a `file`.
pub(crate) fn parse(file: &Path, text: &str) -> Result<Policy, Failure> {
    let mut policy = Policy::default();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        let (id, name) = line.split_once(' ').unwrap_or((line, ""));
        policy.revoke_key(id, name).map_err(|error| Failure::file(file, &error))?;
    }
    Ok(policy)
}

/// Adds the revocations of `policy`.
pub(crate) fn record(directory: &Path, policy: &Policy) -> Result<(), Failure> {
    let _lock = lock(directory);
    let earlier = read(directory)?;
    let all: BTreeSet<_> = earlier.revoked_keys().chain(policy.revoked_keys()).collect();
    let text: String = all.iter().map(|(id, name)| format!("{id} {name}\n")).collect();
    replace(&directory.join(REVOKED_FILE), text)
}
