//! The settings of the shared `node.toml` that come from options, or from an earlier cluster.
//!
//! All nodes of a cluster with a secret use copies of one *shared directory*. It holds the secret,
//! `node.toml`, and the tokens and TLS files that `node.toml` names.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use quorate::Config;
use quorate::setup::Cluster;
use quorate::setup::files::NODE_FILE;
use quorate::tls::ClusterSecret;
use quorate_backup::Schedule;
use toml::{Table, Value};

use crate::exit::Failure;
use crate::setup::arguments::{InitClusterArgs, QUIC};
use crate::setup::files::{replace, replace_secret};
use crate::terminal::stderr::eprint_line;
use crate::{plug_ins, program};

const TOKENS_FILE: &str = "tokens";

/// The settings that are not inherited, because they concern one machine or the members of the
/// earlier cluster.
const NOT_KEPT: [(&str, &[&str]); 5] = [
    ("node", &["id", "cluster", "founders", "create_if_missing"]),
    ("cluster", &["join", "advertise", "role"]),
    ("shard", &["added_groups"]),
    ("etcd", &["advertise_url", "client_urls"]),
    ("driver", &["kind"]),
];

/// The settings that name TLS files.
const TLS_FILES: [(&str, &[&str]); 2] = [
    ("http", &["certificate_file", "key_file"]),
    ("etcd", &["certificate_file", "key_file", "client_authority_file"]),
];

type Files = BTreeMap<String, String>;

/// The contents of the shared directory, without the secret.
#[derive(Debug)]
pub(crate) struct Services {
    config: String,
    /// The files that it names, by their paths in the directory.
    files: Files,
}

impl Services {
    /// Builds the shared `node.toml` and its files from `arguments`, and from the settings of an
    /// earlier cluster if `--like` or `--from` leads to one. Also updates the transport and the
    /// administrators of `cluster` to match.
    pub(crate) fn of(cluster: &mut Cluster, arguments: &InitClusterArgs) -> Result<Self, Failure> {
        // Start from the earlier settings: the file of `--like`, or else the `node.toml` next to
        // the data directory of `--from`. The latter counts only if a `secret.key` is beside it,
        // because `inherit` accepts only the settings of a cluster with a shared secret.
        let beside = cluster.from.as_ref().map(|(_, data)| data.with_file_name(NODE_FILE));
        let beside =
            beside.filter(|file| file.with_file_name("secret.key").exists() && file.exists());
        let (mut table, mut files) = match arguments.like.as_ref().or(beside.as_ref()) {
            Some(file) => inherit(file, cluster)?,
            None => Default::default(),
        };
        // The settings that the new cluster needs override the inherited ones.
        let base = cluster.shared_toml(program::name());
        for (name, keys) in base.parse::<Table>().expect("the program has written it") {
            section(&mut table, &name).extend(keys.as_table().cloned().unwrap_or_default());
        }
        // Unless the earlier settings say otherwise, replace unreachable voters and let a node with
        // corrupt data join again.
        section(&mut table, "cluster").entry("replace_silent").or_insert(true.into());
        section(&mut table, "node").entry("rejoin_if_damaged").or_insert(true.into());
        // An inherited `cluster.admin` would take precedence over `--admin`, so remove it.
        if let Some(admin) = &arguments.admin {
            section(&mut table, "cluster").remove("admin");
            cluster.admin.clone_from(admin);
        }
        // Listen on IPv6 too unless all hosts are known to be IPv4: a host name may resolve only to
        // an IPv6 address.
        let is_ipv4 = |host: &str| host == "localhost" || host.parse::<Ipv4Addr>().is_ok();
        let all =
            if cluster.nodes.values().all(|it| is_ipv4(it.host())) { "0.0.0.0" } else { "[::]" };
        // Both APIs authenticate with tokens, so make sure that a file for them exists.
        if arguments.http.or(arguments.etcd).is_some() {
            files
                .entry(TOKENS_FILE.into())
                .or_insert_with(|| "# `quorate certs new-token` adds a line.\n".into());
        }
        for (name, key, value) in [
            ("http", "listen", arguments.http.map(|port| format!("{all}:{port}"))),
            ("http", "tokens_file", files.get(TOKENS_FILE).map(|_| TOKENS_FILE.into())),
            ("etcd", "listen", arguments.etcd.map(|port| format!("{all}:{port}"))),
            ("backup", "url", arguments.backup.clone()),
        ] {
            section(&mut table, name).extend(value.map(|value| (key.into(), value.into())));
        }
        // Drop empty sections. Parsing has lost the opening comment of `base`, so put it back.
        table.retain(|_, keys| keys.as_table().is_some_and(|keys| !keys.is_empty()));
        let comment = base.split_once("\n\n").map_or("", |(comment, _)| comment);
        let config = format!("{comment}\n\n{table}");
        Ok(Self { config, files })
    }

    /// Returns the setting `cluster.admin`, and the names (principals) under which tokens and etcd
    /// clients will appear in access rules.
    pub(crate) fn principals(&self) -> (String, Vec<String>) {
        let config = Config::builder().text(NODE_FILE, self.config.clone()).build();
        let Config { cluster, etcd, .. } = config.unwrap_or_default();
        // Each line of the tokens file is `NAME TOKEN`, or a comment.
        let lines = self.files.get(TOKENS_FILE).into_iter().flat_map(|text| text.lines());
        let tokens = lines.filter_map(|line| line.split_whitespace().next());
        let mut names = Vec::from_iter(tokens.filter(|it| !it.starts_with('#')).map(String::from));
        names.extend(etcd.principals().unwrap_or_default().into_values());
        names.extend(Some(etcd.anonymous_principal).filter(|name| !name.is_empty()));
        (cluster.admin, names)
    }

    /// Writes the files beside the secret, and checks what does not depend on a node's machine.
    pub(super) fn write(&self, shared: &Path) -> Result<(), Failure> {
        self.files.iter().try_for_each(|(name, text)| replace_secret(&shared.join(name), text))?;
        let config = Config::builder().text(NODE_FILE, self.config.clone()).build();
        let mut config = config.map_err(Failure::usage)?;
        config.cluster.secret_file = shared.join(&config.cluster.secret_file);
        plug_ins::builder(&config).check_start().map_err(Failure::usage)?;
        // Only the nodes have the credentials for a bucket.
        if config.backup.url.strip_prefix("s3://").is_none_or(str::is_empty) {
            Schedule::check(&config.backup).map_err(Failure::usage)?;
        }
        replace(&shared.join(NODE_FILE), &self.config)
    }
}

/// Reads the `node.toml` of an earlier cluster. Returns the settings to keep, and the contents of
/// the token and TLS files that they name. Copies its transport and administrators to `cluster`.
fn inherit(file: &Path, cluster: &mut Cluster) -> Result<(Table, Files), Failure> {
    let read = |file: &Path| fs::read_to_string(file).map_err(|error| Failure::file(file, &error));
    let text = read(file)?;
    let config = Config::builder()
        .text(file.display().to_string(), text.clone())
        .build()
        .map_err(Failure::usage)?;
    if !config.cluster.has_secret() {
        return Err(Failure::file(file, &"--like needs the file of a node with a secret"));
    }
    let mut table: Table = text.parse().map_err(|error| Failure::file(file, &error))?;
    for (name, keys) in NOT_KEPT {
        section(&mut table, name).retain(|key, _| !keys.contains(&key));
    }
    // QUIC is the default of `--transport`, so treat it as not chosen, and inherit the transport.
    if cluster.transport == QUIC {
        cluster.transport.clone_from(&config.transport.kind);
    }
    eprint_line(&format!("keeps the settings of {}\n", file.display()));
    if let Some(Value::String(url)) =
        section(&mut table, "backup").get_mut("url").filter(|it| it.as_str() != Some(""))
    {
        // Each cluster needs its own backup location, so append the new id. If the URL is only a
        // bucket, append it as a path, to keep the bucket's name.
        let old = url.trim_end_matches('/');
        let is_bucket = old.split_once("://").is_some_and(|(_, path)| !path.contains('/'));
        *url = format!("{old}{}{:.8}", if is_bucket { '/' } else { '-' }, cluster.id.to_string());
        eprint_line(&format!("unless --backup is given, the new cluster backs up to {url}\n"));
    }
    let (mut files, directory) = (Files::new(), file.with_file_name(""));
    // A cluster can name its administrators in its secret file, or in `node.toml`. Keep them where
    // they were. Those of `node.toml` are already in `table`. The field `cluster.admin` goes into
    // the new secret file, so it gets the names in the earlier one, which may be none. If neither
    // file names any, the field keeps its value.
    let secret = ClusterSecret::read(&directory.join(&config.cluster.secret_file));
    let of_secret = secret.map(|text| ClusterSecret::admin_in(&text)).unwrap_or_default();
    if !of_secret.is_empty() || !config.cluster.admin.is_empty() {
        cluster.admin = of_secret;
    }
    if !config.http.tokens_file.as_os_str().is_empty() {
        files.insert(TOKENS_FILE.into(), read(&directory.join(&config.http.tokens_file))?);
    }
    // Copy each TLS file with a relative path, under a name such as `http.certificate`.
    for (name, keys) in TLS_FILES {
        for key in keys {
            if let Some(Value::String(path)) = section(&mut table, name).get_mut(*key)
                && !path.is_empty()
                && Path::new(path).is_relative()
            {
                let text = read(&directory.join(&*path))?;
                *path = format!("{name}.{}", key.trim_end_matches("_file"));
                files.insert(path.clone(), text);
            }
        }
    }
    Ok((table, files))
}

fn section<'a>(table: &'a mut Table, name: &str) -> &'a mut Table {
    let section = table.entry(name).or_insert_with(|| Table::new().into());
    section.as_table_mut().expect("the file is a valid configuration")
}
