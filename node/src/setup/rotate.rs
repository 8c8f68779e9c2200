//! `quorate certs new-secret` and `quorate certs rotate`: replace keys in the cluster directory.
//!
//! The old keys stay valid beside the new ones, so the operator can distribute these at leisure.

use std::fs;
use std::path::{Path, PathBuf};

use quorate::setup::files::{SECRET_FILE, lock};
use quorate_storage::shell_word;
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::program;
use crate::setup::arguments::RotateArgs;
use crate::setup::card::Bundle;
use crate::setup::cluster::issuer::Issuer;
use crate::setup::cluster::{self, has_bundles};
use crate::terminal::output::print_done;
use crate::terminal::stderr::eprint_line;

/// Writes a new secret. Returns whether it is the first one.
pub(super) fn write_secret(directory: &Path) -> Result<bool, Failure> {
    let _lock = lock(directory);
    let cluster = cluster::load(directory)?;
    if cluster.driver != "raft" {
        let driver = &cluster.driver;
        return Err(Failure::usage(format!("a secret needs driver raft, and not {driver}")));
    }
    Issuer::load(&cluster, directory)?.new_secret(directory, None)?;
    Ok(!cluster.has_secret)
}

pub(crate) fn secret(directory: &Path, output: Output) -> Result<Exit, Failure> {
    let is_first = write_secret(directory)?;
    let (file, program) = (directory.join(SECRET_FILE).display().to_string(), program::name());
    let text = || match is_first {
        true => format!(
            "made {file}. Anyone who has it can run a node, and a node sees all data.\n\n\
             1. copy it to each node, and restart one after the other with `{program} serve \
             --secret FILE`, or set cluster.secret_file\n\
             2. set `seeds` in the clients' files, so that they follow the members"
        ),
        false => format!(
            "made {file}\n\n1. copy it to each node, which needs no restart\n2. {}",
            revocation(directory)
        ),
    };
    print_done(output, || json!({ "secret": file }), text);
    Ok(Exit::Done)
}

pub(crate) fn authority(arguments: &RotateArgs, output: Output) -> Result<Exit, Failure> {
    let directory = &arguments.of.authority;
    let _lock = lock(directory);
    let cluster = cluster::load(directory)?;
    let (entries, has_bundles) = (entries(directory)?, has_bundles(&cluster, directory));
    let issuer = Issuer::load(&cluster, directory)?.rotate(directory)?;
    let mut renewed = Vec::new();
    if cluster.has_secret {
        issuer.new_secret(directory, None)?;
        renewed.push(directory.join(SECRET_FILE).display().to_string());
    }
    for entry in entries {
        if has_bundles && issuer.has_previous_client(&entry) {
            // The other organisations may take days to trust the new authority.
            issuer.update_trust(&entry)?;
        } else if issuer.take_over(&entry, arguments.validity_days)? {
            renewed.push(entry.display().to_string());
        }
    }
    let nodes = match cluster.has_secret {
        true => "copy the secret to each node, which needs no restart",
        false if has_bundles => {
            "let each organisation append authority.pem to those of its node and its clients; \
             once all have, answer each card with `init-node --again`, which also renews the \
             clients in this directory"
        }
        false => {
            "copy node.pem, node.key and authority.pem to each node, and kill -HUP its process"
        }
    };
    let text = || {
        format!(
            "made a new authority, and renewed {}\n\n1. {nodes}\n2. then give each client its new \
             files; `certs renew` makes those that were not in the directory\n3. {}",
            if renewed.is_empty() { "nothing yet".into() } else { renewed.join(", ") },
            revocation(directory)
        )
    };
    print_done(output, || json!({ "renewed": renewed }), text);
    Ok(Exit::Done)
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries =
        fs::read_dir(directory).and_then(|entries| entries.map(|it| Ok(it?.path())).collect());
    let mut entries: Vec<_> = entries.map_err(|error| Failure::file(directory, &error))?;
    entries.sort();
    Ok(entries)
}

/// Renews the clients that a rotation has left out. Once a card is answered, the nodes must trust
/// the new authority.
pub(super) fn renew_clients(
    issuer: &Issuer<'_>,
    directory: &Path,
    days: u32,
) -> Result<(), Failure> {
    for entry in entries(directory)? {
        if issuer.has_previous_client(&entry) && issuer.take_over(&entry, days)? {
            eprint_line(&format!("renewed {} with the new authority\n", entry.display()));
        }
    }
    Ok(())
}

/// Forgets the old authority once it is revoked, and takes it out of the bundles. Clients learn of
/// no revocation, so they trust it until their organisation installs its bundle again.
pub(super) fn finish(directory: &Path) -> Result<(), Failure> {
    Issuer::forget_retired(directory)?;
    let cluster = cluster::load(directory)?;
    if has_bundles(&cluster, directory) {
        let issuer = Issuer::load(&cluster, directory)?;
        entries(directory)?.iter().try_for_each(|entry| issuer.update_trust(entry))?;
    }
    for node in cluster.nodes.keys() {
        let Some(mut bundle) = Bundle::last(directory, *node)? else { continue };
        bundle.authority = Issuer::load(&cluster, directory)?.trusted_by("node");
        bundle.write(directory)?;
        eprint_line(&format!(
            "warning: the clients of {node} trust the old authority until its owner installs {} \
             again\n",
            directory.join(Bundle::file_name(*node)).display()
        ));
    }
    Ok(())
}

/// Describes the last step of a rotation.
pub(super) fn revocation(directory: &Path) -> String {
    format!(
        "revoke the old keys: {} --connect CLIENT.toml certs revoke --retired --authority {}",
        program::name(),
        shell_word(directory)
    )
}
