//! `quorate init-cluster` and `quorate init-node`: create configurations, keys and TLS certificates
//! for nodes and clients.

use std::path::Path;
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use quorate::NodeId;
use quorate::builtin::{self, DataDirInfo};
use quorate::certificate::FaultModel;
use quorate::setup::files::{CLIENT_FILE, GENESIS_FILE, NODE_FILE, SECRET_FILE, lock};
use quorate::setup::{Cluster, GenesisOptions};
use quorate::tls::CertificateInfo;
use quorate_storage::shell_word;
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::address::NodeAt;
use crate::program;
use crate::quorum::change_file::JOIN_FILE;
use crate::setup::arguments::{InitClusterArgs, InitNodeArgs};
use crate::setup::card::{Bundle, Card, certificate};
use crate::setup::cluster::issuer::Issuer;
use crate::setup::cluster::services::Services;
use crate::setup::cluster::{
    self, RETIRED_FILE, REVOKED_FILE, SHARED_DIRECTORY, creation, revoked,
};
use crate::setup::founding::{self, QUORUM};
use crate::setup::{admin, tolerance};
use crate::terminal::output::print_done;
use crate::terminal::stderr::eprint_line;

/// The default driver, because a cluster usually has several nodes.
const DRIVER: &str = "raft";

/// No secret is valid for longer.
const FOUND_WITHIN_MAX: Duration = Duration::from_secs(3650 * 24 * 60 * 60);

pub(crate) fn cluster(
    arguments: &InitClusterArgs,
    driver: Option<&str>,
    machine: &Machine,
    output: Output,
) -> Result<Exit, Failure> {
    let InitClusterArgs { founders, out, from, validity_days, clients, .. } = arguments;
    let cards =
        arguments.cards.iter().map(|file| Card::read(file)).collect::<Result<Vec<_>, _>>()?;
    let driver = driver.unwrap_or(if cards.is_empty() { DRIVER } else { QUORUM });
    let nodes = &match (&founders[..], &cards[..]) {
        ([], []) => arguments.nodes.clone(),
        ([], cards) if driver == QUORUM => cards.iter().map(|card| card.node.clone()).collect(),
        ([], _) => return Err(Failure::usage(format!("--cards needs driver {QUORUM}"))),
        _ => numbered(arguments, driver)?,
    };
    let choice = choice(arguments, driver)?;
    let mut cluster = match from {
        Some(directory) => creation::describe_grown(nodes, driver, directory, choice, machine)?,
        None => creation::describe(nodes, driver, choice)?,
    };
    if !cards.is_empty() {
        cluster.founding = Some(founding::of_cards(cluster.id, &cards, choice)?);
    }
    cluster.http_hosts.clone_from(&arguments.http_hosts);
    cluster.transport.clone_from(&arguments.transport);
    check_clients(clients)?;
    cluster.admin = admin::chosen(arguments)?;
    if !founders.is_empty() && clients.iter().any(|client| client == SHARED_DIRECTORY) {
        return Err(Failure::usage(format!(
            "the nodes get the directory {SHARED_DIRECTORY:?}; give the client another name"
        )));
    }
    (cluster.has_secret, cluster.found_within) = (!founders.is_empty(), arguments.found_within);
    // A cluster that grows from a node is founded already.
    let found_until =
        from.is_none().then(|| SystemTime::now() + arguments.found_within.min(FOUND_WITHIN_MAX));
    let services = cluster.has_secret.then(|| Services::of(&mut cluster, arguments)).transpose()?;
    let rights = admin::describe(&cluster, arguments, services.as_ref());
    let shared = services.map(|it| (it, found_until));
    let needs_switch = stored(arguments)?.is_some_and(|it| it.driver != driver);
    creation::create(&cluster, out, clients, *validity_days, &cards, shared)?;
    rights.inspect(|rights| eprint_line(rights));
    if from.is_some() && clients.len() > 1 {
        eprint_line(
            "warning: each of --clients has its rights in the data again, even a revoked one\n",
        );
    }
    for card in &cards {
        shared_host(&cluster, card).inspect(|it| eprint_line(&format!("warning: {it}\n")));
    }
    match driver {
        QUORUM => tolerance::warn_if_none(nodes.len(), choice.fault_model),
        DRIVER => tolerance::warn_if_none(nodes.len(), FaultModel::Crash),
        _ => {}
    }
    print_done(
        output,
        || {
            json!({
                "cluster": cluster.id.to_string(),
                "directory": out.display().to_string(),
                "secret": cluster.has_secret.then(|| out.join(SECRET_FILE).display().to_string()),
                "nodes": cluster.nodes.keys().filter(|_| cluster.has_node_directories()).map(|node| {
                    out.join(node.to_string()).join(NODE_FILE).display().to_string()
                }).collect::<Vec<_>>(),
                "clients": clients.iter().map(|client| {
                    out.join(client).join(CLIENT_FILE).display().to_string()
                }).collect::<Vec<_>>(),
            })
        },
        || match &cluster.founding {
            Some(founding) if !cards.is_empty() => {
                format!(
                    "made {}\n{}\n\n{}",
                    out.display(),
                    founding::describe(&founding.genesis),
                    bundles_to_send(&cards, out)
                )
            }
            _ if cluster.has_secret => next_steps_with_secret(&cluster, arguments, needs_switch),
            _ => next_steps(&cluster, out, clients, needs_switch),
        },
    );
    Ok(Exit::Done)
}

/// Describes the data directory that the cluster grows from, if any.
fn stored(arguments: &InitClusterArgs) -> Result<Option<DataDirInfo>, Failure> {
    let stored = arguments.from.as_deref().map(builtin::data_dir_info).transpose();
    Ok(stored.map_err(Failure::data)?.flatten())
}

/// Gives the founders their ids. The first is that of the node that the cluster grows from.
fn numbered(arguments: &InitClusterArgs, driver: &str) -> Result<Vec<NodeAt>, Failure> {
    if driver != DRIVER {
        return Err(Failure::usage(format!("--founders needs driver {DRIVER}; use --nodes")));
    }
    let first = stored(arguments)?.map_or(1, |it| it.node.number());
    let at = |(number, address)| NodeAt { node: NodeId::new(number), address };
    Ok((first..).zip(arguments.founders.iter().cloned()).map(at).collect())
}

/// Returns the genesis options, and refuses them for any driver but quorum.
fn choice(arguments: &InitClusterArgs, driver: &str) -> Result<GenesisOptions, Failure> {
    let InitClusterArgs { fault_model, scheme, signed_frames, rotate_every, .. } = arguments;
    let is_chosen =
        fault_model.is_some() || scheme.is_some() || *signed_frames || rotate_every.is_some();
    if driver != QUORUM && is_chosen {
        return Err(Failure::usage(format!(
            "--fault-model, --scheme, --rotate-every and --signed-frames do not apply to driver \
             {driver}; omit them, or use --driver {QUORUM}"
        )));
    }
    let mut options = founding::default_options();
    options.fault_model = fault_model.unwrap_or(options.fault_model);
    options.scheme = scheme.unwrap_or(options.scheme);
    (options.signed_frames, options.rotate_every) = (*signed_frames, *rotate_every);
    Ok(options)
}

/// Creates the directory of a node that will join a cluster.
pub(crate) fn node(arguments: &InitNodeArgs, output: Output) -> Result<Exit, Failure> {
    let InitNodeArgs { authority, validity_days, scheme, .. } = arguments;
    let _lock = lock(authority);
    let mut cluster = cluster::load(authority)?;
    if cluster.driver != QUORUM && (scheme.is_some() || arguments.card.is_some()) {
        return Err(Failure::usage(format!(
            "--card and --scheme need a cluster of driver {QUORUM}"
        )));
    }
    if let Some(card) = &arguments.card {
        return answer_card(cluster, Card::read(card)?, arguments, output);
    }
    let node = arguments.node.as_ref().expect("the command line has a node or a card");
    cluster.add(node.node, node.address.clone())?;
    cluster.founding = founding::read(&cluster, authority)?;
    if let Some(founding) = &mut cluster.founding {
        founding::generate_key(founding, node.node, *scheme)?;
    }
    let directory = authority.join(node.node.to_string());
    if directory.exists() {
        return Err(Failure::usage(format!(
            "{} already exists, but the cluster in {} has no {}; choose another id, or move the \
             directory away",
            directory.display(),
            authority.display(),
            node.node
        )));
    }
    Issuer::load(&cluster, authority)?.node(&directory, node.node, *validity_days)?;
    cluster::store(&cluster, authority)?;
    let program = program::name();
    let config = directory.join(NODE_FILE).display().to_string();
    print_done(
        output,
        || json!({ "node": node.node.number(), "config": config }),
        || {
            if cluster.founding.is_some() {
                return format!(
                    "made {dir}\n\n\
                     1. copy {dir} to {host} and start it there; it follows the validators that \
                     approve it:\n   \
                     {program} serve --config {name}/{NODE_FILE}\n\
                     2. have each operator approve it at their own validators:\n   \
                     {program} --connect CLIENT.toml member approve {name}/{JOIN_FILE}\n\
                     3. write `{number} = \"{address}\"` into [client.nodes] of the clients",
                    dir = directory.display(),
                    host = node.address.host(),
                    name = node.node,
                    number = node.node.number(),
                    address = node.address,
                );
            }
            format!(
                "made {dir}\n\n\
                 1. copy {dir} to {host} and start it there; it waits to be added:\n   \
                 {program} serve --config {name}/{NODE_FILE}\n\
                 2. add it to the cluster, or replace another node with it:\n   \
                 {program} --connect CLIENT.toml member add {at}\n   \
                 {program} --connect CLIENT.toml member replace OLD {at}\n\
                 3. write `{number} = \"{address}\"` into [client.nodes] of the clients",
                dir = directory.display(),
                host = node.address.host(),
                name = node.node,
                at = node.argument(),
                number = node.node.number(),
                address = node.address,
            )
        },
    );
    Ok(Exit::Done)
}

/// Writes the bundle for a validator that joins, returns, or renews its TLS certificates.
fn answer_card(
    mut cluster: Cluster,
    card: Card,
    arguments: &InitNodeArgs,
    output: Output,
) -> Result<Exit, Failure> {
    let (InitNodeArgs { authority, validity_days, again, .. }, node) = (arguments, card.node.node);
    let is_known = cluster.nodes.remove(&node).is_some();
    if is_known && !again {
        return Err(Failure::usage(format!(
            "the cluster has had a node {node} already; if this card really comes from its owner, \
             pass --again"
        )));
    }
    cluster.add(node, card.node.address.clone())?;
    if let Some(problem) = shared_host(&cluster, &card).filter(|_| !again) {
        return Err(Failure::usage(format!("{problem}; if both have one owner, pass --again")));
    }
    let genesis = founding::read_genesis(&authority.join(GENESIS_FILE))?;
    let issuer = Issuer::load(&cluster, authority)?;
    let bundle = issuer.bundle(&card, &genesis, *validity_days)?;
    if is_known {
        check_earlier_keys(authority, &bundle)?;
    }
    bundle.write(authority)?;
    cluster::store(&cluster, authority)?;
    super::rotate::renew_clients(&issuer, authority, *validity_days)?;
    let file = authority.join(Bundle::file_name(node)).display().to_string();
    print_done(
        output,
        || json!({ "node": node.number(), "bundle": file }),
        || bundles_to_send(&[card], authority),
    );
    Ok(Exit::Done)
}

/// Describes the danger if a card names the host of another node.
fn shared_host(cluster: &Cluster, card: &Card) -> Option<String> {
    let NodeAt { node, address } = &card.node;
    // Every node's TLS certificate has these two names.
    let host = Some(address.host()).filter(|it| !["localhost", "127.0.0.1"].contains(it))?;
    let mut others = cluster.nodes.iter().filter(|(other, _)| *other != node);
    let (other, _) = others.find(|(_, at)| at.host().eq_ignore_ascii_case(host))?;
    Some(format!("{node} names the host of {other}, {host}, and could pose as it to HTTPS clients"))
}

/// Checks that the validator's earlier TLS keys are revoked before it gets a new one. Peers accept
/// every key that is certified for its id.
fn check_earlier_keys(authority: &Path, bundle: &Bundle) -> Result<(), Failure> {
    let revocations = revoked::read(authority)?.revocations().map(String::from).collect();
    let node = bundle.node.node;
    let earlier = match Bundle::last(authority, node)? {
        Some(last) => certificate(&last.node_certificate)?,
        None => {
            let file = authority.join(node.to_string()).join("node.pem");
            let advice = format!("put its last bundle into {}", authority.display());
            let unknown = |_| Failure::usage(format!("the key of {node} is unknown; {advice}"));
            CertificateInfo::read(&file).map_err(unknown)?.swap_remove(0)
        }
    };
    if certificate(&bundle.node_certificate)?.key_id != earlier.key_id
        && !earlier.is_revoked(&revocations)
    {
        return Err(Failure::usage(format!(
            "the card has a new TLS key, and the old one could still pose as {node}; ask for a \
             card with a new id, or first run `quorate certs revoke --node {node}`"
        )));
    }
    for (name, text) in &bundle.client_certificates {
        if certificate(text)?.is_revoked(&revocations) {
            eprint_line(&format!(
                "warning: the key of {name}@{node} stays revoked; `quorate validator new-client` \
                 makes another\n"
            ));
        }
    }
    Ok(())
}

fn bundles_to_send(cards: &[Card], directory: &Path) -> String {
    let line = |card: &Card| {
        let clients = Vec::from_iter(card.client_requests.keys().map(|name| card.principal(name)));
        let file = directory.join(Bundle::file_name(card.node.node));
        format!("\n   {}   # {}, {}", file.display(), card.node.address, clients.join(", "))
    };
    let lines: String = cards.iter().map(line).collect();
    format!(
        "send each bundle to its owner, who runs `{} validator install`:{lines}",
        program::name()
    )
}

/// Refuses client names that collide with other entries of the cluster directory.
pub(crate) fn check_clients(clients: &[String]) -> Result<(), Failure> {
    for (at, client) in clients.iter().enumerate() {
        let taken = client.parse::<NodeId>().is_ok()
            || ["authority.pem", "authority.key"].contains(&client.trim_end_matches(".retired"))
            || ["cluster.toml", RETIRED_FILE, REVOKED_FILE, ".", ".."].contains(&&client[..]);
        if taken || clients[..at].contains(client) {
            return Err(Failure::usage(format!(
                "client {client:?} collides with another name in the cluster directory; give it \
                 another name"
            )));
        }
    }
    Ok(())
}

fn next_steps_with_secret(
    cluster: &Cluster,
    arguments: &InitClusterArgs,
    needs_switch: bool,
) -> String {
    let (program, out) = (program::name(), &arguments.out);
    let mut text = format!("made {} for cluster {}, driver {DRIVER}\n", out.display(), cluster.id);
    let when = match &cluster.from {
        Some((node, directory)) => {
            if needs_switch {
                text += &format!(
                    "\n0. stop {node}, and switch its data to the new driver:\n   \
                     {program} --data-dir {} driver switch --to {DRIVER}",
                    shell_word(directory)
                );
            }
            format!("{node} needs its data in {SHARED_DIRECTORY}/data")
        }
        None => {
            let within = humantime::format_duration(arguments.found_within);
            format!("all founders within {within}")
        }
    };
    text += &format!(
        "\n1. copy {} to each machine, and start it there ({when}):\n   \
         {program} serve --config {SHARED_DIRECTORY}/{NODE_FILE}\n   \
         Further machines join in the same way. Anyone who has the directory can see all data.",
        out.join(SHARED_DIRECTORY).display()
    );
    if let Some(client) = arguments.clients.first() {
        let client = shell_word(out.join(client).join(CLIENT_FILE));
        text += &format!(
            "\n2. use the cluster from any machine that has {client} and the files beside it:\n   \
             {program} --connect {client} status"
        );
    }
    let key = out.join("authority.key");
    text + &format!("\n3. keep {} off the nodes: this key makes clients and secrets", key.display())
}

fn next_steps(cluster: &Cluster, out: &Path, clients: &[String], needs_switch: bool) -> String {
    let program = program::name();
    let mut text =
        format!("made {} for cluster {}, driver {}\n", out.display(), cluster.id, cluster.driver);
    if let Some((node, _)) = &cluster.from
        && needs_switch
    {
        text += &format!(
            "\n0. stop {node}, and switch its data to the new driver:\n   \
             {program} driver switch --to {} --config {}",
            cluster.driver,
            shell_word(out.join(node.to_string()).join(NODE_FILE))
        );
    }
    if let Some(founding) = &cluster.founding {
        let genesis = &founding.genesis;
        text += &format!(
            "\ngenesis {}, fault model {}, scheme {}\n",
            HEXLOWER.encode(&genesis.hash()),
            genesis.fault_model(),
            genesis.validators().scheme()
        );
    }
    text += "\n1. copy each node's directory to its machine, and start it there, always with the \
             same command";
    if cluster.begins_alone() || cluster.driver == DRIVER && cluster.from.is_none() {
        let within = humantime::format_duration(cluster.found_within);
        text += &format!(" (the first time within {within})");
    }
    text += ":";
    for (node, address) in &cluster.nodes {
        let config = out.join(node.to_string()).join(NODE_FILE);
        text += &format!(
            "\n   {program} serve --config {:<32} # {}",
            shell_word(config),
            address.host()
        );
    }
    if let Some(client) = clients.first() {
        let client = out.join(client).join(CLIENT_FILE);
        let client = shell_word(client);
        text += &format!(
            "\n2. use the cluster from any machine that has {client} and the files beside it:\n   \
             {program} --connect {client} status\n   \
             {program} --connect {client} kv put app/greeting hello world"
        );
    }
    let added = cluster.nodes.iter().filter(|(node, _)| !cluster.founders.contains(node));
    for (number, (node, address)) in added.enumerate() {
        if number == 0 {
            text += "\n   add the other nodes, one at a time:";
        }
        let client = clients.first().map_or("CLIENT", |client| client);
        let client = out.join(client).join(CLIENT_FILE);
        let client = shell_word(client);
        text += &match cluster.founding {
            Some(_) => format!(
                "\n   {program} --connect {client} member approve {}",
                shell_word(out.join(node.to_string()).join(JOIN_FILE))
            ),
            None => {
                let at = NodeAt { node: *node, address: address.clone() };
                format!("\n   {program} --connect {client} member add {}", at.argument())
            }
        };
    }
    text += &format!(
        "\n3. keep {} off the nodes: this key issues and renews the certificates of nodes and \
         clients",
        out.join("authority.key").display()
    );
    if cluster.founding.is_some() {
        text += &format!(
            "\n4. keep {} for auditors, who pass it to `quorate audit --genesis`.\n   \
             A validator's key belongs only on its node: delete the node directories here after \
             copying them",
            out.join(GENESIS_FILE).display()
        );
    }
    text
}
