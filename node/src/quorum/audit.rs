//! `quorate audit`: verifies the decisions of validators, using only their public keys.
//!
//! A *genesis* is the file with the public keys of the first validators, from which an audit
//! starts. A *history* is the chain of decided batches of one group, with their signed votes.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use quorate::audit::{AuditOptions, StoredAuditError, stored, stored_groups};
use quorate::certificate::{
    AuditError, AuditReport, Genesis, HistoryFileError, Tip, audit_history,
};
use quorate::setup::files::GENESIS_FILE;
use quorate::{Config, GroupId, builtin};
use quorate_storage::files::create_new;
use serde_json::json;

use crate::cli::{AuditArgs, Output};
use crate::exit::{Exit, Failure};
use crate::keys::proof;
use crate::nodes::open;
use crate::setup::founding::{QUORUM, read_genesis};
use crate::terminal::output::print_as;
use crate::terminal::output_file::Access;
use crate::terminal::stderr::eprint_line;

/// Length of the prefix that identifies the type of a file.
const MAGIC_BYTES: u64 = 16;

/// Verifies a data directory, an exported history, or the proof of one frame (a single write).
///
/// `config` loads the node's configuration. It is called only if the arguments do not name the
/// genesis, or do not name the data to verify. With `--tip`, the history (the chain of decided
/// batches) is also checked against the given batch hash.
pub(crate) fn run(
    config: impl FnOnce() -> Result<Config, Failure>,
    arguments: &AuditArgs,
    output: Output,
) -> Result<Exit, Failure> {
    let AuditArgs { path, genesis, tip, group, export } = arguments;
    let given = genesis.as_deref().map(read_genesis).transpose()?;
    // The reports on further groups, if a whole data directory is audited.
    let mut others = Vec::new();
    let audited = match path {
        // A file holds either an exported history or the proof of one frame.
        Some(path) if !path.is_dir() => {
            let directory_flags = [
                ("--export", export.is_some(), "exports the history of a data directory"),
                ("--group", group.is_some(), "selects a group of a data directory"),
            ];
            if let Some((flag, _, what)) = directory_flags.iter().find(|(_, is_set, _)| *is_set) {
                return Err(Failure::usage(format!(
                    "{} is not a data directory; omit {flag}, which {what}",
                    path.display()
                )));
            }
            let mut opened = opened(path)?;
            let genesis = match given {
                Some(genesis) => genesis,
                None => configured_genesis(&config()?, path)?,
            };
            // The first bytes show which of the two it is.
            let mut begin = Vec::new();
            let unread = |error| Failure::usage(format!("{}: {error}", path.display()));
            (&mut opened).take(MAGIC_BYTES).read_to_end(&mut begin).map_err(unread)?;
            if proof::is_proof(&begin) {
                if tip.is_some() {
                    return Err(Failure::usage(
                        "--tip applies only to a history, but this file is the proof of one \
                         frame; omit --tip",
                    ));
                }
                // Read one byte beyond the limit, so that `verify` notices an oversized file.
                let more = opened.take(proof::BYTES_MAX as u64 + 1).read_to_end(&mut begin);
                more.map_err(unread)?;
                return proof::verify(path, begin, &genesis, output);
            }
            // Audit the history, with the bytes that were already read put back in front.
            file(path, io::Cursor::new(begin).chain(opened), &genesis, *tip)?
        }
        // A data directory. Without `--group`, audit all groups; group 0 gives the main report.
        path => {
            let (data_dir, genesis) = stored_in(config, path.as_deref(), given)?;
            if group.is_none() {
                others = other_groups(&data_dir, &genesis)?;
            }
            if !others.is_empty() && (tip.is_some() || export.is_some()) {
                eprint_line("--tip and --export concern only g0; use --group for the others\n");
            }
            directory(&data_dir, &genesis, *tip, group.unwrap_or(0), export.as_deref())?
        }
    };
    report(&audited, &others, output)?;
    Ok(Exit::Done)
}

/// Reports an invalid history. That is a finding of the audit, so the exit code is 1.
fn refused(what: &Path, problem: &dyn std::fmt::Display) -> Failure {
    Failure { exit: Exit::Problems, message: format!("{}: {problem}", what.display()) }
}

fn opened(path: &Path) -> Result<File, Failure> {
    File::open(path).map_err(|error| {
        Failure::usage(format!(
            "{}: {error}; name a data directory, or a history that `quorate audit --export` wrote",
            path.display()
        ))
    })
}

fn file(
    path: &Path,
    from: impl Read,
    genesis: &Genesis,
    tip: Option<Tip>,
) -> Result<AuditReport, Failure> {
    let tip = tip.map(|tip| (tip.height, tip.id));
    audit_history(BufReader::new(from), genesis, tip).map_err(|error| match error {
        HistoryFileError::Read { .. } => Failure::usage(format!("{}: {error}", path.display())),
        HistoryFileError::Audit(AuditError::Tip { .. }) => {
            Failure::data(format!("{}: {error}", path.display()))
        }
        error => refused(path, &error),
    })
}

fn directory(
    data_dir: &Path,
    genesis: &Genesis,
    tip: Option<Tip>,
    group: u32,
    export: Option<&Path>,
) -> Result<AuditReport, Failure> {
    let mut options = AuditOptions::default();
    options.group = GroupId::new(group);
    options.tip = tip.map(|tip| (tip.height, tip.id));
    let mut writer = export.map(create).transpose()?;
    let to = writer.as_mut().map(|writer| writer as &mut dyn Write);
    let audited = stored(data_dir, genesis, &options, to).map_err(|error| {
        if let Some(export) = export {
            // A partial export would look like a truncated history.
            let _ = fs::remove_file(export);
        }
        match error {
            error if error.is_refusal() => refused(data_dir, &error),
            StoredAuditError::Export { error } => {
                let export = export.unwrap_or(data_dir);
                Failure::usage(format!("{}: {error}", export.display()))
            }
            error => Failure::data(error),
        }
    })?;
    if let (Some(writer), Some(export)) = (writer, export) {
        let written = writer.into_inner().map_err(|error| error.into_error());
        written
            .and_then(|file| file.sync_all())
            .inspect_err(|_| drop(fs::remove_file(export)))
            .map_err(|error| Failure::usage(format!("{}: {error}", export.display())))?;
    }
    Ok(audited)
}

/// Verifies all groups but the first.
fn other_groups(data_dir: &Path, genesis: &Genesis) -> Result<Vec<AuditReport>, Failure> {
    let audits = stored_groups(data_dir, genesis, GroupId::new(1)).map_err(Failure::data)?;
    let failure = |group: u32, error: StoredAuditError| match error.is_refusal() {
        true => refused(data_dir, &format_args!("g{group}: {error}")),
        false => Failure::data(format_args!("g{group}: {error}")),
    };
    (1..).zip(audits).map(|(group, audit)| audit.map_err(|error| failure(group, error))).collect()
}

/// Creates a new file. An existing one may be an audit record, and is never overwritten.
fn create(path: &Path) -> Result<BufWriter<File>, Failure> {
    let file = create_new(path, Access::Data.new_mode()).map_err(|error| {
        Failure::usage(format!("{}: {error}; name a new file with --export", path.display()))
    })?;
    Ok(BufWriter::new(file))
}

/// Returns the data directory and its genesis.
fn stored_in(
    config: impl FnOnce() -> Result<Config, Failure>,
    path: Option<&Path>,
    given: Option<Genesis>,
) -> Result<(PathBuf, Genesis), Failure> {
    if let (Some(path), Some(genesis)) = (path, &given) {
        return Ok((path.to_owned(), genesis.clone()));
    }
    let config = config()?;
    let data_dir = path.map_or_else(|| config.node.data_dir.clone(), Path::to_owned);
    let genesis = given.map_or_else(|| configured_genesis(&config, &data_dir), Ok)?;
    Ok((data_dir, genesis))
}

/// Returns the genesis of the configured node, or an error that asks for one.
///
/// `audited` is the path of the data to verify, and serves only for that error. A genesis inside
/// that data is not trusted, because forged data could include a matching one.
fn configured_genesis(config: &Config, audited: &Path) -> Result<Genesis, Failure> {
    if config.driver.kind == QUORUM {
        return builtin::genesis(config).map_err(open::failure);
    }
    Err(Failure::usage(format!(
        "{} must be verified against a genesis: name its file with --genesis, or the node's \
         configuration with --config; `quorate init-cluster` creates {GENESIS_FILE}. For a node \
         that generated its genesis, pass --driver {QUORUM} and --data-dir",
        audited.display()
    )))
}

/// Prints the results. The `others` groups use another format, so that scripts which match the
/// first group's lines and fields do not match theirs.
fn report(audited: &AuditReport, others: &[AuditReport], output: Output) -> Result<(), Failure> {
    let differing =
        others.iter().filter(|it| it.validators.validators() != audited.validators.validators());
    let differing = Vec::from_iter(differing.map(|it| it.group));
    let json = || {
        let mut json = as_json(audited);
        json["other_groups"] = others.iter().map(as_json).collect();
        json["groups_with_other_validators"] = differing.clone().into();
        json
    };
    print_as(output, json, || {
        let mut text = as_text(audited);
        for other in others {
            text += "\n";
            text.extend(as_text(other).lines().map(|line| format!("\ng{}: {line}", other.group)));
        }
        text
    })?;
    for group in differing {
        eprint_line(&format!(
            "warning: g{group} has other validators than g0; approve the last change again\n"
        ));
    }
    Ok(())
}

fn as_json(audited: &AuditReport) -> serde_json::Value {
    let AuditReport {
        genesis, group, first, inherited, height, id, epoch, changes, evidence, ..
    } = audited;
    json!({
        "ok": true,
        "genesis": HEXLOWER.encode(genesis),
        "group": group,
        "first": first,
        "inherited": inherited.map(|state| HEXLOWER.encode(&state)),
        "height": height,
        "id": HEXLOWER.encode(id),
        "epoch": epoch,
        "changes": changes.iter().map(|change| json!({
            "height": change.height,
            "id": HEXLOWER.encode(&change.id),
            "change": change.words,
            "approved_by": change.approved_by,
        })).collect::<Vec<_>>(),
        "evidence": evidence.iter().map(|it| json!({
            "node": it.validator(),
            "deed": it.description(),
            "height": it.height(),
            "round": it.round(),
        })).collect::<Vec<_>>(),
    })
}

fn as_text(audited: &AuditReport) -> String {
    let AuditReport {
        genesis, group, first, inherited, height, id, epoch, changes, evidence, ..
    } = audited;
    let what = match (first, height, inherited) {
        (0, ..) => "nothing has been decided yet".to_owned(),
        (1, height, _) => format!("all {height} heights are decided by their validators"),
        (first, height, Some(state)) => format!(
            "all heights, {first} to {height}, are decided by their validators; they \
             continue from another driver's state at index {}, with history hash {}",
            first - 1,
            HEXLOWER.encode(state)
        ),
        (first, height, None) => format!(
            "heights {first} to {height} are decided by their validators; earlier heights \
             are not included"
        ),
    };
    let mut text = format!(
        "{what}\ngenesis  {}\ngroup    g{group}\nepoch    {epoch}\ntip      {}",
        HEXLOWER.encode(genesis),
        Tip { height: *height, id: *id }
    );
    for change in changes {
        let approved = change.approved_by.iter().map(|node| format!("n{node}"));
        let approved = approved.collect::<Vec<_>>().join(", ");
        text += &format!(
            "\nchange   {}: {}, approved by {approved}",
            Tip { height: change.height, id: change.id },
            change.words
        );
    }
    for it in evidence {
        text += &format!(
            "\nevidence n{} {} at height {}, round {}",
            it.validator(),
            it.description(),
            it.height(),
            it.round()
        );
    }
    text
}
