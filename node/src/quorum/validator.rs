//! `quorate validator`: creates validator keys, and the change files that operators approve.

use std::fs;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use quorate::certificate::{ChangeProposal, NewKey, PublicKey, SigningKey, ValidatorChange};
use quorate::{Config, NodeId, builtin};
use serde_json::json;

use crate::cli::{Global, Output, ValidatorCommand};
use crate::exit::{Exit, Failure};
use crate::nodes::address::NodeAt;
use crate::nodes::open;
use crate::nodes::target::TargetSpec;
use crate::nodes::within::Within;
use crate::quorum::change_file::{self, change_proposal, read_all};
use crate::quorum::voting_power;
use crate::setup::founding::QUORUM;
use crate::setup::own_keys;
use crate::terminal::output::{print_as, print_done};
use crate::terminal::output_file::{Access, write_new};
use crate::terminal::stderr::eprint_line;

pub(crate) fn run(
    config: impl FnOnce() -> Result<Config, Failure>,
    command: &ValidatorCommand,
    output: Output,
) -> Result<Exit, Failure> {
    match command {
        ValidatorCommand::Init(arguments) => own_keys::init(arguments, output),
        ValidatorCommand::Install(arguments) => own_keys::install(arguments, output),
        ValidatorCommand::NewClient { name, card } => own_keys::new_client(name, card, output),
        ValidatorCommand::Join { out } => join(&of_validator(config()?)?, out, output),
        ValidatorCommand::NewKey { scheme, out } => {
            let config = of_validator(config()?)?;
            let (setup, next) = builtin::validator(&config).map_err(open::failure)?;
            if setup.next_key.is_some() {
                return Err(Failure::usage(format!(
                    "{} already exists; if this key is active, move it to key_file; otherwise \
                     approve the change that was created with it",
                    next.display()
                )));
            }
            let new = SigningKey::generate(scheme.unwrap_or_else(|| setup.key.scheme()));
            let new = new.map_err(Failure::service)?;
            let node = config.node.id;
            let key = NewKey::new(&setup.genesis.key_chain(), node, &setup.key, &new);
            let change = ValidatorChange::RotateKey(key.map_err(Failure::service)?);
            let change_proposal = change_proposal(vec![change], Vec::new())?;
            // Write the key first: the change is useless without it, and an existing key must stay.
            write_new(&next, new.to_text().as_bytes(), Access::Secret)
                .map_err(|error| Failure::file(&next, &error))?;
            if let Err(failure) = change_file::write(out, &change_proposal) {
                fs::remove_file(&next).map_err(|error| Failure::file(&next, &error))?;
                return Err(failure);
            }
            made(&change_proposal, out, output, || {
                format!(
                    "made {next} and {out}\n\n\
                     1. restart n{node}, so that it loads both keys; it still signs with the old \
                     one\n\
                     2. have the operators approve the change: quorate --connect CLIENT.toml \
                     member approve {out}\n\
                     3. at any later time, move {next} to key_file",
                    next = next.display(),
                    out = quorate_storage::shell_word(out),
                )
            })
        }
        ValidatorCommand::Scheme { files, out } => {
            let change_proposal = one_scheme(&read_all(files)?)?;
            change_file::write(out, &change_proposal)?;
            made(&change_proposal, out, output, || {
                format!("made {}: {change_proposal}", out.display())
            })
        }
        ValidatorCommand::Show { .. } => unreachable!("the caller dispatches `show`"),
    }
}

fn of_validator(config: Config) -> Result<Config, Failure> {
    if config.driver.kind != QUORUM {
        return Err(Failure::usage(format!(
            "driver {} has no validators; this command needs driver {QUORUM}",
            config.driver.kind
        )));
    }
    Ok(config)
}

/// Writes the change that adds the configured node with its newest key.
fn join(config: &Config, out: &Path, output: Output) -> Result<Exit, Failure> {
    let ((setup, _), node) =
        (builtin::validator(config).map_err(open::failure)?, NodeId::new(config.node.id));
    let address = builtin::network(config).map_err(Failure::usage)?.peers.remove(&node);
    let address = address.ok_or_else(|| {
        Failure::usage(format!(
            "list the address of {node} itself among the peers of its transport"
        ))
    })?;
    let at = NodeAt { node, address: address.parse().map_err(Failure::usage)? };
    let change_proposal =
        change_file::join(&setup.genesis, &at, &setup.next_key.unwrap_or(setup.key))?;
    change_file::write(out, &change_proposal)?;
    made(&change_proposal, out, output, || {
        format!("made {}: {}", out.display(), details(&change_proposal))
    })
}

/// Returns each key that a change introduces, with its node.
fn new_keys(change_proposal: &ChangeProposal) -> impl Iterator<Item = (u64, &PublicKey)> {
    change_proposal.changes().iter().flat_map(|change| match change {
        ValidatorChange::Add { validator, .. } => vec![(validator.node, &validator.key)],
        ValidatorChange::RotateKey(new) => vec![(new.node, &new.key)],
        ValidatorChange::Scheme { keys, .. } => {
            keys.iter().map(|new| (new.node, &new.key)).collect()
        }
        _ => Vec::new(),
    })
}

/// Describes a change with the values that operators compare: its keys, and its digest.
fn details(change_proposal: &ChangeProposal) -> String {
    let key = |(node, key): (u64, &PublicKey)| {
        format!("\nkey      n{node} {} {}", key.scheme(), HEXLOWER.encode(&key.fingerprint()))
    };
    let keys: String = new_keys(change_proposal).map(key).collect();
    format!("{change_proposal}{keys}\ndigest   {}", HEXLOWER.encode(&change_proposal.digest()))
}

/// Prints the change of validators that `files` describe together, with its new keys and its
/// digest, so that operators can compare them before they approve.
///
/// With `--connect`, also warns if the change gives one validator more voting power than the
/// cluster can lose.
pub(crate) async fn show(
    global: &Global,
    files: &[PathBuf],
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let change_proposal = read_all(files)?;
    let key = |(node, key): (u64, &PublicKey)| json!({ "node": node, "scheme": key.scheme().to_string(), "key": HEXLOWER.encode(&key.fingerprint()) });
    let (keys, digest) = (
        Vec::from_iter(new_keys(&change_proposal).map(key)),
        HEXLOWER.encode(&change_proposal.digest()),
    );
    let json = || json!({ "change": change_proposal.to_string(), "keys": keys, "digest": digest });
    print_as(output, json, || details(&change_proposal))?;
    if global.connect.is_some()
        && let TargetSpec::Remote(config) = within.apply_to(TargetSpec::of(global)?)
        && let Some(warning) = voting_power::warning(&config, &change_proposal).await
    {
        eprint_line(&format!("warning: {warning}\n"));
    }
    Ok(Exit::Done)
}

fn made(
    change_proposal: &ChangeProposal,
    out: &Path,
    output: Output,
    text: impl FnOnce() -> String,
) -> Result<Exit, Failure> {
    let file = out.display().to_string();
    print_done(output, || json!({ "change": change_proposal.to_string(), "file": file }), text);
    Ok(Exit::Done)
}

/// Combines the new keys of all validators into a change of the signature scheme.
fn one_scheme(keys: &ChangeProposal) -> Result<ChangeProposal, Failure> {
    let mut new = Vec::new();
    for change in keys.changes() {
        let ValidatorChange::RotateKey(key) = change else {
            return Err(Failure::usage(format!(
                "{keys}: a scheme change may contain only new keys; pass one file from `quorate \
                 validator new-key --scheme` per validator"
            )));
        };
        new.push(key.clone());
    }
    new.sort_by_key(|key| key.node);
    let schemes: Vec<_> = new.iter().map(|key| key.key.scheme()).collect();
    let scheme = match schemes[..] {
        [first, ref rest @ ..] if rest.iter().all(|scheme| *scheme == first) => first,
        _ => return Err(Failure::usage(format!("{keys}: all keys must use the same scheme"))),
    };
    change_proposal(vec![ValidatorChange::Scheme { scheme, keys: new }], Vec::new())
}
