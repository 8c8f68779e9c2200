//! `quorate validator init`, `install` and `new-client`: make the directory of a validator whose
//! private keys never leave its organisation.
//!
//! ```text
//! DIR/            validator.key, node.key, n1.card; then node.toml, node.pem, genesis.toml, ..
//! DIR/operator/   client.key; then client.toml, which lists only this node, client.pem, ..
//! DIR/client/     the same for an application; its client.toml confirms answers
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use data_encoding::HEXLOWER;
use quorate::ClusterId;
use quorate::certificate::{Genesis, SigningKey};
use quorate::setup::files::{AUTHORITY_FILE, CLIENT_FILE, GENESIS_FILE, KEY_FILE, NODE_FILE, lock};
use quorate::setup::{Cluster, Founding};
use quorate::tls::{Authority, CertificateInfo, Identity, Secret, Subject};
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::nodes::address::NodeAt;
use crate::program;
use crate::setup::arguments::{InitValidatorArgs, InstallArgs, QUIC};
use crate::setup::card::{Bundle, Card};
use crate::setup::cluster::issuer::create_atomically;
use crate::setup::files::{read_if_present, replace, replace_secret};
use crate::setup::founding::{self, QUORUM, read_genesis};
use crate::terminal::output::print_done;
use crate::terminal::stderr::eprint_line;

/// The client whose key the node names in `node.operators`.
const OPERATOR: &str = "operator";

/// Generates the keys, and the card with their public parts.
pub(crate) fn init(arguments: &InitValidatorArgs, output: Output) -> Result<Exit, Failure> {
    let InitValidatorArgs { node, out, scheme, clients } = arguments;
    if fs::read_dir(out).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(Failure::file(
            out,
            &"it is not empty, and may hold keys; name another with --out",
        ));
    }
    let key = SigningKey::generate(*scheme).map_err(Failure::service)?;
    create_atomically(out, |directory| {
        replace_secret(&directory.join(KEY_FILE), &key.to_text())?;
        let mut card = Card {
            node: node.clone(),
            validator_key: key.public().clone(),
            node_request: new_tls_key(&directory.join("node.key"), &node.node.to_string())?,
            client_requests: BTreeMap::new(),
        };
        for name in [OPERATOR].into_iter().chain(clients.iter().map(String::as_str)) {
            add_client(&mut card, name, directory)?;
        }
        card.write(directory)
    })?;
    let (card, key) =
        (out.join(Card::file_name(node.node)), HEXLOWER.encode(&key.public().fingerprint()));
    let (card, program) = (card.display().to_string(), program::name());
    print_done(
        output,
        || json!({ "card": card, "key": key }),
        || {
            format!(
                "made {out} with the {scheme} key {key}\n\n\
             1. send only {card} to the holder of the cluster's authority, who runs one of:\n   \
             {program} init-cluster --cards CARD,.. --out cluster\n   \
             {program} init-node --card CARD --authority cluster\n\
             2. install the bundle that you get back:\n   \
             {program} validator install {bundle} --into {out}",
                out = quorate_storage::shell_word(out),
                bundle = Bundle::file_name(node.node),
            )
        },
    );
    Ok(Exit::Done)
}

/// Generates the key of a client, and adds its public part to the card in `file`.
pub(crate) fn new_client(name: &str, file: &Path, output: Output) -> Result<Exit, Failure> {
    let directory = file.with_file_name("");
    let _lock = lock(&directory);
    let mut card = Card::read(file)?;
    if !directory.join("node.key").exists() {
        return Err(Failure::file(file, &"name the card in your node's directory"));
    }
    card.client_requests.remove(name);
    add_client(&mut card, name, &directory)?;
    card.write(&directory)?;
    let file = file.display().to_string();
    let text = || format!("send {file} to the holder of the authority, and install the new bundle");
    print_done(output, || json!({ "card": file }), text);
    Ok(Exit::Done)
}

fn add_client(card: &mut Card, name: &str, directory: &Path) -> Result<(), Failure> {
    check_client(card, name)?;
    let own = directory.join(name);
    if own.exists() {
        return Err(Failure::file(&own, &"move it away to replace the key of this client"));
    }
    fs::create_dir(&own).map_err(|error| Failure::file(&own, &error))?;
    let request = new_tls_key(&own.join("client.key"), &card.principal(name))?;
    card.client_requests.insert(name.into(), request);
    Ok(())
}

/// Writes a private key, and returns the request for its TLS certificate.
fn new_tls_key(path: &Path, name: &str) -> Result<String, Failure> {
    let (key, request) = Authority::new_request(name).map_err(Failure::service)?;
    replace_secret(path, key.expose()).map(|()| request)
}

fn check_client(card: &Card, name: &str) -> Result<(), Failure> {
    Subject::client(ClusterId::new([0; 16]), &card.principal(name)).map_err(Failure::usage)?;
    // The name becomes a directory beside the node's files, which all have a dot in their name.
    if name.is_empty()
        || name.contains('.')
        || name == "data"
        || card.client_requests.contains_key(name)
    {
        return Err(Failure::usage(format!(
            "client {name:?} needs a name of its own, without a dot"
        )));
    }
    Ok(())
}

/// Checks a bundle against the keys in the directory, and completes the directory with it. A later
/// bundle replaces only the TLS certificates.
pub(crate) fn install(arguments: &InstallArgs, output: Output) -> Result<Exit, Failure> {
    let InstallArgs { bundle: file, into, returning } = arguments;
    let bundle = Bundle::read(file)?;
    let (node, wrong) = (bundle.node.node, |problem: &str| Failure::file(file, &problem));
    let card = into.join(Card::file_name(node));
    if !card.exists() {
        return Err(wrong(&format!("it is for {node}, but there is no {}", card.display())));
    }
    let (card, mut cluster) = (Card::read(&card)?, Cluster::parse(file, &bundle.cluster)?);
    let genesis: Genesis =
        toml::from_str(&bundle.genesis).map_err(|error| Failure::file(file, &error))?;
    if cluster.driver != QUORUM
        || ![QUIC, "tcp"].contains(&&*cluster.transport)
        || genesis.cluster() != cluster.id.bytes()
    {
        return Err(wrong("its cluster does not fit its genesis"));
    }
    let is_first = !into.join(NODE_FILE).exists();
    if !is_first && read_genesis(&into.join(GENESIS_FILE))? != genesis {
        return Err(wrong("it has another genesis than this node; each cluster needs new keys"));
    }
    if !is_first && has_revoked_authority(&bundle, &into.join(NODE_FILE))? {
        return Err(wrong(
            "node.approved_revocations lists its authority; ask for the newest bundle",
        ));
    }
    let founder = genesis.validators().get(node.number());
    let has_other_key = founder.is_some_and(|it| it.key != card.validator_key);
    if is_first && has_other_key && !returning {
        return Err(wrong(&format!(
            "its genesis gives {node} another key than yours; refuse such a founding, or pass \
             --returning if {node} was a founder and has been removed"
        )));
    }

    write_certificates((file, &bundle), &card, (cluster.id, &genesis), into, is_first)?;
    cluster.founding = Some(Founding::new(genesis.clone()));
    write_missing_client_configs(&cluster, &card, into)?;
    if is_first {
        if has_other_key {
            // With a next key, the node follows the history until it finds the change that adds it.
            replace_secret(&into.join("next.key"), read_key(&into.join(KEY_FILE))?.expose())?;
        }

        if cluster.begins_alone() && founder.is_some() && !returning {
            founding::permit(into)?;
        }
        write_node_config(&cluster, &card, into)?;
    }
    let config = into.join(NODE_FILE);
    let json = || json!({ "genesis": HEXLOWER.encode(&genesis.hash()), "config": config.display().to_string() });
    print_done(output, json, || match is_first {
        true => next_steps(&genesis, &config, founder.is_none() || *returning),
        false => "the TLS certificates are replaced, and the node loads them by itself".into(),
    });
    Ok(Exit::Done)
}

/// Returns whether the operator has approved the revocation of an authority that `bundle` trusts.
fn has_revoked_authority(bundle: &Bundle, config: &Path) -> Result<bool, Failure> {
    let settings: toml::Table = read_if_present(config)?
        .parse()
        .map_err(|it: toml::de::Error| Failure::file(config, &it.message()))?;
    let approved = settings.get("node").and_then(|it| it.get("approved_revocations")?.as_array());
    let blocks = pem::parse_many(&bundle.authority).map_err(Failure::usage)?;
    let mut authorities = blocks.iter().flat_map(|it| CertificateInfo::from_der(it.contents()));
    Ok(approved.is_some_and(|ids| authorities.any(|it| ids.contains(&it.key_id.into()))))
}

/// Writes the certificates of a bundle, but only if each matches its private key. That matters most
/// for the operator's certificate, which determines who may approve changes. After the first
/// bundle, the keys of clients may be elsewhere.
fn write_certificates(
    (file, bundle): (&Path, &Bundle),
    card: &Card,
    (cluster, genesis): (ClusterId, &Genesis),
    into: &Path,
    is_first: bool,
) -> Result<(), Failure> {
    let of_node = Subject::node(cluster, card.node.node);
    let mut holders = vec![(into.join("node"), of_node, bundle.node_certificate.as_str())];
    for name in card.client_requests.keys() {
        let subject = Subject::client(cluster, &card.principal(name)).map_err(Failure::usage)?;
        let certificate = bundle.client_certificates.get(name).map_or("", String::as_str);
        holders.push((into.join(name).join("client"), subject, certificate));
    }
    let is_elsewhere = |stem: &Path| {
        !is_first
            && stem.ends_with("client")
            && matches!(stem.with_extension("key").try_exists(), Ok(false))
    };
    holders.retain(|(stem, _, certificate)| !(is_elsewhere(stem) && certificate.is_empty()));
    for (stem, subject, certificate) in holders.iter().filter(|it| !is_elsewhere(&it.0)) {
        let key = read_key(&stem.with_extension("key"))?;
        let problem = match Identity::from_pem(&bundle.authority, certificate, &key) {
            Ok(identity) if identity.subject() == subject => continue,
            Ok(identity) => format!("it names {}", identity.subject()),
            Err(error) => error.to_string(),
        };
        let name = subject.short_name();
        return Err(Failure::file(
            file,
            &format_args!("its certificate for {name} does not answer your card: {problem}"),
        ));
    }
    holders.iter().try_for_each(|(stem, subject, certificate)| {
        if is_elsewhere(stem) {
            let (folder, name) = (stem.with_file_name(""), subject.short_name());
            fs::create_dir_all(&folder).map_err(|error| Failure::file(&folder, &error))?;
            eprint_line(&format!(
                "copy client.pem and {AUTHORITY_FILE} from {} to the key of {name}\n",
                folder.display()
            ));
        }
        replace(&stem.with_file_name(GENESIS_FILE), genesis.to_toml())?;
        replace(&stem.with_file_name(AUTHORITY_FILE), &bundle.authority)?;
        replace(&stem.with_extension("pem"), certificate)
    })
}

fn read_key(path: &Path) -> Result<Secret, Failure> {
    fs::read_to_string(path).map(Secret::new).map_err(|error| Failure::file(path, &error))
}

fn write_missing_client_configs(
    cluster: &Cluster,
    card: &Card,
    into: &Path,
) -> Result<(), Failure> {
    let mut own = cluster.clone();
    own.nodes = [(card.node.node, card.node.address.clone())].into();
    let has = |name, file| into.join(name).join(file).exists();
    for name in
        card.client_requests.keys().filter(|it| has(*it, "client.key") && !has(*it, CLIENT_FILE))
    {
        let listed = if name == OPERATOR { &own } else { cluster };
        let text = listed.client_toml(&card.principal(name), name == OPERATOR);
        replace(&into.join(name).join(CLIENT_FILE), text)?;
    }
    Ok(())
}

/// This comes last, because the file marks the directory as complete.
fn write_node_config(cluster: &Cluster, card: &Card, into: &Path) -> Result<(), Failure> {
    let operator =
        CertificateInfo::read(&into.join(OPERATOR).join("client.pem")).map_err(Failure::usage)?;
    let NodeAt { node, address } = &card.node;
    let text = cluster.node_toml(*node, address, Some(&operator[0].key_id), program::name());
    replace(&into.join(NODE_FILE), text)
}

fn next_steps(genesis: &Genesis, config: &Path, joins: bool) -> String {
    let (program, config) = (program::name(), quorate_storage::shell_word(config));
    let mut text = format!(
        "{}\n\n\
         1. compare the genesis with each other organisation, and not through the authority\n\
         2. start the node:\n   {program} serve --config {config}",
        founding::describe(genesis)
    );
    if joins {
        text += &format!(
            "\n3. write the change that adds it, and send that to the other operators:\n   \
             {program} validator join --config {config} --out join.change"
        );
    }
    text
}
