//! `quorate certs revoke`: revokes TLS keys in the access policy of a running cluster.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate::access::Policy;
use quorate::tls::{CertificateInfo, Identity};
use quorate::{Client, ClientConfig, MemberChange, NodeId};
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::keys::kv::close_session;
use crate::nodes::cluster_status::{STATUS_TIMEOUT, members};
use crate::nodes::target::{self, TargetSpec};
use crate::nodes::within::Within;
use crate::operating::access;
use crate::setup::arguments::RevokeArgs;
use crate::setup::cluster::issuer::Issuer;
use crate::setup::cluster::{Cluster, RETIRED_FILE, SECRET_FILE};
use crate::setup::rotate;
use crate::terminal::output::print_done;
use crate::terminal::stderr::eprint_line;

/// Time between two checks whether the members have their new keys.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(
    spec: TargetSpec,
    arguments: &RevokeArgs,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let TargetSpec::Remote(mut config) = spec else {
        return Err(Failure::usage("a revocation needs a running cluster: name it with --connect"));
    };
    target::list_members(&mut config).await?;
    if config.nodes.len() > 1 {
        // A node that is removed cannot answer any more.
        config.nodes.retain(|node, _| Some(*node) != arguments.node);
    }
    let client = target::connect((*config).clone()).await?;
    let revoked = revoke(&client, &config, arguments, within.time()).await;
    close_session(client.kv()).await;
    client.close().await;
    let revoked = revoked?;
    print_done(
        output,
        || json!({ "revoked": revoked.iter().map(|it| &it.key_id).collect::<Vec<_>>() }),
        || format!("revoked {}", revoked.iter().map(name).collect::<Vec<_>>().join(", ")),
    );
    Ok(Exit::Done)
}

async fn revoke(
    client: &Client,
    config: &ClientConfig,
    arguments: &RevokeArgs,
    within: Duration,
) -> Result<Vec<CertificateInfo>, Failure> {
    // This fails before anything has changed if the client lacks the right, or the nodes a policy.
    client.access().policies(within).await.map_err(|error| access::failure(client.kv(), error))?;
    let directory = arguments.authority.as_deref().unwrap_or_else(|| Path::new(""));
    let (mut keys, mut ends_rotation) = (Vec::new(), arguments.retired);
    if let Some(file) = &arguments.file {
        keys.push(read(file)?.swap_remove(0));
    }
    if let Some(node) = arguments.node {
        let file = directory.join(node.to_string()).join("node.pem");
        ends_rotation = Cluster::load(directory)?.has_secret;
        if file.exists() || !ends_rotation {
            keys.push(read(&file)?.swap_remove(0));
        }
        remove(client, node, !keys.is_empty(), within).await?;
        if ends_rotation {
            rotate::write_secret(directory)?;
            let secret = directory.join(SECRET_FILE);
            eprint_line(&format!(
                "removed {node}; now copy {} to the other nodes\n",
                secret.display()
            ));
        }
    }
    if ends_rotation {
        keys.extend(read(&directory.join(RETIRED_FILE))?);
    }
    let own = read(&config.certificate_file)?.swap_remove(0);
    if keys.iter().any(|key| key.key_id == own.key_id) {
        return Err(Failure::usage("this is the command's own certificate; use another client"));
    }
    if !arguments.force {
        wait_until_unused(client, config, &keys, arguments.node, within).await.map_err(|problem| {
            let next = if ends_rotation { rotate::revocation(directory) } else { "run this again".into() };
            Failure::service(format!(
                "nothing is revoked yet, because {problem}; give the members their new keys, or use \
                 --force, and {next}"
            ))
        })?;
    }
    let edit = |policy: &mut Policy| {
        keys.iter().try_for_each(|it| policy.revoke_key(&it.key_id, &name(it)))
    };
    client.access().change(edit, within).await.map_err(|it| access::failure(client.kv(), it))?;
    if ends_rotation {
        Issuer::forget_retired(directory)?;
    }
    Ok(keys)
}

/// Removes a member. An unknown id is an error, unless it `is_known` from a certificate.
async fn remove(
    client: &Client,
    node: NodeId,
    is_known: bool,
    within: Duration,
) -> Result<(), Failure> {
    let replicator = client.replicator();
    if member_ids(client).contains(&node) {
        let removed = replicator.change_members(MemberChange::Remove { node }, within).await;
        return removed.map_err(Failure::service);
    }
    match is_known {
        true => Ok(()),
        false => Err(Failure::usage(format!(
            "{node} is not a member; if it had the secret, run `certs new-secret`"
        ))),
    }
}

/// Waits until this client would accept each member, but `removed`, although `keys` are revoked.
async fn wait_until_unused(
    client: &Client,
    config: &ClientConfig,
    keys: &[CertificateInfo],
    removed: Option<NodeId>,
    within: Duration,
) -> Result<(), String> {
    // No member depends on a client, or on a node that is none, so these need not all answer.
    let is_needed = |key: &CertificateInfo| match &key.subject {
        Some(quorate::tls::Subject::Node { node, .. }) => {
            Some(*node) != removed && member_ids(client).contains(node)
        }
        Some(_) => false,
        None => true,
    };
    if !keys.iter().any(is_needed) {
        return Ok(());
    }
    let identity =
        Identity::load(&config.authority_file, &config.certificate_file, &config.key_file);
    let identity = identity.map_err(|error| error.to_string())?;
    let identity = identity.refusing(keys.iter().map(|key| key.key_id.clone()));
    let mut config = config.clone();
    config.connect_within = STATUS_TIMEOUT;
    let began = Instant::now();
    loop {
        let problem = match Client::connect_as(identity.clone(), config.clone()).await {
            Ok(strict) => {
                let statuses = strict.statuses(STATUS_TIMEOUT).await;
                strict.close().await;
                let mut needed = member_ids(client).into_iter().filter(|it| Some(*it) != removed);
                needed.find_map(|member| match statuses.iter().find(|(node, _)| *node == member) {
                    Some((_, status)) => status.as_ref().err().cloned(),
                    None => Some(format!("this client has no address of {member}")),
                })
            }
            Err(error) => Some(error.to_string()),
        };
        match problem {
            None => return Ok(()),
            Some(problem) if began.elapsed() >= within => {
                return Err(format!("a member would be cut off ({problem})"));
            }
            Some(_) => tokio::time::sleep(CHECK_INTERVAL).await,
        }
    }
}

fn member_ids(client: &Client) -> Vec<NodeId> {
    let status = client.replicator().status();
    status.groups.iter().flat_map(members).map(|(node, _)| node).collect()
}

fn read(file: &Path) -> Result<Vec<CertificateInfo>, Failure> {
    CertificateInfo::read(file).map_err(Failure::usage)
}

/// Names the holder of a key, and when it got the key.
fn name(key: &CertificateInfo) -> String {
    let name: String = key.common_name.chars().take(100).collect();
    format!("{name} of {}", humantime::format_rfc3339_seconds(key.not_before))
}
