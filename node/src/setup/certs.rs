//! `quorate certs`: shows and renews TLS certificates.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorate::setup::files::lock;
use quorate::tls::{CertificateInfo, Subject};
use quorate::{Config, HttpTls, builtin};
use serde_json::json;

use crate::cli::{Global, Output};
use crate::exit::{Exit, Failure};
use crate::nodes::target::TargetSpec;
use crate::setup::arguments::RenewArgs;
use crate::setup::card::Bundle;
use crate::setup::cluster::issuer::Issuer;
use crate::setup::cluster::{self, SHARED_DIRECTORY};
use crate::setup::files::read_if_present;
use crate::setup::founding;
use crate::setup::init_cluster::check_clients;
use crate::terminal::output::{print_as, print_done};
use crate::terminal::stderr::eprint_line;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

const RENEWAL: &str = "; renew it with `quorate certs renew`, or if its key is on a card, with \
                       `quorate init-node --card CARD --again`";

/// Prints the TLS certificates in `files`, or else those of the configured client or node.
pub(crate) fn show(global: &Global, files: &[PathBuf]) -> Result<Exit, Failure> {
    let files = match files {
        [] => configured(global)?,
        files => files.to_vec(),
    };
    let now = SystemTime::now();
    let mut exit = Exit::Done;
    let mut shown = Vec::new();
    for file in files {
        for info in CertificateInfo::read(&file).map_err(Failure::usage)? {
            if info.left(now).is_zero() || info.not_before > now {
                exit = Exit::Problems;
            }
            shown.push((file.display().to_string(), info));
        }
    }
    print_as(
        global.output,
        || serde_json::Value::from_iter(shown.iter().map(|(file, info)| as_json(file, info, now))),
        || {
            let texts = shown.iter().map(|(file, info)| as_text(file, info, now));
            texts.collect::<Vec<_>>().join("\n\n")
        },
    )?;
    Ok(exit)
}

/// Replaces the TLS certificate and key of a node or client.
pub(crate) fn renew(arguments: &RenewArgs, output: Output) -> Result<Exit, Failure> {
    let RenewArgs { authority, node, client, out, validity_days } = arguments;
    let _lock = lock(authority);
    let mut cluster = cluster::load(authority)?;
    let subject = match (node, client) {
        (Some(node), _) => {
            if !cluster.nodes.contains_key(node) {
                return Err(Failure::usage(format!(
                    "{} has no {node}; `quorate init-node` creates a new node",
                    authority.display()
                )));
            }
            if Bundle::last(authority, *node)?.is_some() {
                eprint_line(&format!(
                    "warning: {node} has its own keys, whereas this makes one here; use `quorate \
                     init-node --card {node}.card --again` instead\n"
                ));
            }
            Subject::node(cluster.id, *node)
        }
        (None, client) => {
            let client = client.as_deref().unwrap_or_default();
            Subject::client(cluster.id, client).map_err(Failure::usage)?
        }
    };
    let name = subject.short_name();
    let directory = out.clone().unwrap_or_else(|| authority.join(&name));
    if client.is_some() && out.is_none() && !directory.join("client.pem").exists() {
        check_clients(client.as_slice())?;
        if cluster.has_secret && name == SHARED_DIRECTORY {
            return Err(Failure::file(&directory, &"it belongs to the nodes; choose another name"));
        }
    }
    if node.is_some() && out.is_none() && !directory.exists() {
        // The operator moved the original directory to the node's machine.
        fs::create_dir(&directory)
            .map_err(|error| Failure::usage(format!("{}: {error}", directory.display())))?;
    }
    if directory.exists() {
        let file = if node.is_some() { "node.pem" } else { "client.pem" };
        let old = directory.join(file);
        if old.exists() {
            let found = CertificateInfo::read(&old).map_err(Failure::usage)?;
            if found[0].subject.as_ref() != Some(&subject) {
                return Err(Failure::usage(format!(
                    "{} belongs to {}, not to {name} in this cluster; name {name}'s directory \
                     with --out",
                    old.display(),
                    found[0].common_name
                )));
            }
        } else if out.is_some() {
            // A directory's name identifies its owner only inside the authority's directory.
            return Err(Failure::usage(format!(
                "{} has no {file}, so its owner is unknown; renew without --out, and copy the new \
                 files from {}",
                directory.display(),
                authority.join(&name).display()
            )));
        }
        Issuer::load(&cluster, authority)?.renew(&directory, &subject, *validity_days)?;
    } else if node.is_some() {
        return Err(Failure::usage(format!(
            "{} does not exist; name {name}'s directory with --out",
            directory.display()
        )));
    } else {
        cluster.founding = founding::read(&cluster, authority)?;
        Issuer::load(&cluster, authority)?.client(&directory, &name, *validity_days)?;
    }
    check_in_use(&directory, if node.is_some() { "node" } else { "client" })?;
    let directory = directory.display();
    let done = match node {
        Some(_) => format!(
            "{directory} has a new certificate and a new key. If the node runs from a copy, copy \
             node.pem and node.key there.\n\
             The node loads them within seconds, or at once after kill -HUP"
        ),
        None => format!("{directory} has a new certificate and a new key for client {name}"),
    };
    print_done(
        output,
        || json!({ "directory": directory.to_string(), "subject": subject.to_string() }),
        || done,
    );
    Ok(Exit::Done)
}

/// Fails if the configuration of the node or client in `directory` names another certificate.
fn check_in_use(directory: &Path, kind: &str) -> Result<(), Failure> {
    let (file, new) = (directory.join(format!("{kind}.toml")), format!("{kind}.pem"));
    let Ok(config) = read_if_present(&file)?.parse::<toml::Table>() else { return Ok(()) };
    let transports = config.get("transport").and_then(toml::Value::as_table).into_iter().flatten();
    let tables = transports.map(|(_, table)| table).chain(config.get("client"));
    let mut named = tables.filter_map(|table| table.get("certificate_file")?.as_str());
    let content = |name: &str| fs::read(directory.join(name)).ok();
    match named.find(|name| !Path::new(name).ends_with(&new) && content(name) != content(&new)) {
        None => Ok(()),
        Some(name) => Err(Failure {
            exit: Exit::Problems,
            message: format!(
                "{new} and its key are renewed, but {} names {name:?}; copy them there",
                file.display()
            ),
        }),
    }
}

/// Returns the TLS certificate files that a command with these options would use.
fn configured(global: &Global) -> Result<Vec<PathBuf>, Failure> {
    Ok(match TargetSpec::of(global)? {
        TargetSpec::Local(config, _) => {
            let network = builtin::network(&config).map_err(Failure::usage)?;
            let (ports, secret) = (of_ports(&config), &config.cluster.secret_file);
            // A node with the cluster's secret has no certificate files of its own, because it
            // issues its certificate from the secret. Show the secret's file instead.
            let own = if !secret.as_os_str().is_empty() {
                vec![secret.clone()]
            } else if config.cluster.has_secret() && !ports.is_empty() {
                // The secret is not in a file, so only the ports have files to show.
                Vec::new()
            } else {
                vec![network.certificate_file, network.authority_file]
            };
            [own, ports].concat()
        }
        TargetSpec::Remote(client) => vec![client.certificate_file, client.authority_file],
    })
}

/// Returns the files with the certificates that the HTTP and etcd ports present or trust.
fn of_ports(Config { http, etcd, .. }: &Config) -> Vec<PathBuf> {
    let has_http = !http.listen.is_empty() && http.tls == HttpTls::On;
    let has_etcd = !etcd.listen.is_empty() && etcd.tls == HttpTls::On;
    let is_set = |file: &PathBuf| !file.as_os_str().is_empty();
    let files = [
        // The etcd port presents the HTTP certificate unless it has its own.
        (has_http || has_etcd && !is_set(&etcd.certificate_file), &http.certificate_file),
        (has_etcd, &etcd.certificate_file),
        (has_etcd, &etcd.client_authority_file),
    ];
    files
        .into_iter()
        .filter(|(is_used, file)| *is_used && is_set(file))
        .map(|it| it.1.clone())
        .collect()
}

/// Warns about each certificate of the HTTP and etcd ports that is invalid or overdue for renewal.
/// Returns whether all are valid now.
pub(crate) fn check_ports(config: &Config) -> bool {
    let (now, mut are_valid) = (SystemTime::now(), true);
    for file in of_ports(config) {
        // Skip an unreadable file: the port reports it when it loads its certificates.
        for info in CertificateInfo::read(&file).into_iter().flatten() {
            let is_valid = (info.not_before..info.not_after).contains(&now);
            // `warning` is the time from which the renewal counts as overdue.
            if !is_valid || now >= info.warning() {
                let (name, file) = (&info.common_name, file.display());
                tracing::warn!("the TLS certificate {name} in {file}: {}", left(&info, now));
            }
            are_valid &= is_valid;
        }
    }
    are_valid
}

fn as_json(file: &str, info: &CertificateInfo, now: SystemTime) -> serde_json::Value {
    json!({
        "file": file,
        "name": info.common_name,
        "subject": info.subject.as_ref().map(ToString::to_string),
        "issuer": info.issuer,
        "key_id": info.key_id,
        "not_before": moment(info.not_before),
        "not_after": moment(info.not_after),
        "left_s": info.left(now).as_secs(),
        "renew": info.needs_renewal(now),
    })
}

fn as_text(file: &str, info: &CertificateInfo, now: SystemTime) -> String {
    let subject = match &info.subject {
        Some(subject) => subject.to_string(),
        None => info.common_name.clone(),
    };
    format!(
        "{file}\nsubject      {subject}\nissuer       {}\nholds from   {}\nholds until  {}, {}\n\
         key id       {}",
        info.issuer,
        moment(info.not_before),
        moment(info.not_after),
        left(info, now),
        info.key_id,
    )
}

/// Describes the remaining validity of a TLS certificate, and how to renew it if that is due.
pub(crate) fn left(info: &CertificateInfo, now: SystemTime) -> String {
    let renew = match info.needs_renewal(now) {
        // quorate can renew only its own certificates. They have its authority as their issuer, or
        // a `subject` that names one of its nodes or clients.
        true if info.issuer.starts_with("quorate") || info.subject.is_some() => RENEWAL,
        true => "; get a new one from its issuer",
        false => "",
    };
    let left = info.left(now);
    if info.not_before > now {
        let wait = info.not_before.duration_since(now).unwrap_or_default();
        format!("not valid for another {}; compare the clocks", format_span(wait))
    } else if left.is_zero() {
        let ago = now.duration_since(info.not_after).unwrap_or_default();
        format!("expired {} ago{renew}", format_span(ago))
    } else {
        format!("{} left{renew}", format_span(left))
    }
}

fn format_span(span: Duration) -> String {
    match span.as_secs() / DAY.as_secs() {
        0 => humantime::format_duration(Duration::from_secs(span.as_secs())).to_string(),
        1 => "1 day".into(),
        days => format!("{days} days"),
    }
}

pub(crate) fn moment(at: SystemTime) -> String {
    humantime::format_rfc3339_seconds(at).to_string()
}
