//! `quorate certs revoke`: revokes TLS keys in the access policy of a running cluster.
//!
//! The *policy* is the replicated set of access rules and revocations. The *cluster directory* is
//! the output of `quorate init-cluster`, with the certificate authority and a folder per client.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use quorate::access::{Policy, ROOT};
use quorate::error::{ClientError, StatusError};
use quorate::setup::files::SECRET_FILE;
use quorate::tls::{CertificateInfo, CredentialError, Identity, Subject};
use quorate::{Client, ClientConfig, MemberChange, NodeId};
use quorate_client::account::WRITE_LEASE;
use quorate_transport_quic::{client_revocation, sha256_hex};
use serde_json::json;

use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::keys::kv::close_session;
use crate::nodes::cluster_status::{STATUS_TIMEOUT, members};
use crate::nodes::target::{self, TargetSpec};
use crate::nodes::within::Within;
use crate::operating::access;
use crate::setup::arguments::RevokeArgs;
use crate::setup::card::{self, Bundle};
use crate::setup::cluster::{self, RETIRED_FILE, revoked};
use crate::setup::rotate;
use crate::terminal::output::print_done;
use crate::terminal::stderr::eprint_line;

/// Time between two checks whether the members have their new keys.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Covers a node whose clock runs slower than that of this machine.
const CLOCK_RATE_MARGIN: Duration = Duration::from_millis(100);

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
        || json!({ "revoked": revoked.iter().map(|it| &it.0).collect::<Vec<_>>() }),
        || match revoked.is_empty() {
            true => {
                "nothing was recorded; the record now has the revocations of the cluster".into()
            }
            false => format!(
                "revoked {}",
                revoked.iter().map(|it| &*it.1).collect::<Vec<_>>().join(", ")
            ),
        },
    );
    Ok(Exit::Done)
}

/// Copies the revocations of a running cluster into its directory. An unreachable cluster causes
/// only a warning, because it may be the very reason for a rotation.
pub(crate) async fn update_record(
    spec: TargetSpec,
    directory: &Path,
    within: Within,
) -> Result<Exit, Failure> {
    let TargetSpec::Remote(config) = spec else { return Ok(Exit::Done) };
    let updated = async {
        check_directory(directory, &read(&config.certificate_file)?[0])?;
        let client = target::connect(*config).await?;
        let policies = client.access().policies(within.time()).await;
        client.close().await;
        revoked::record(directory, &policies.map_err(Failure::service)?[0])
    };
    if let Err(failure) = updated.await {
        eprint_line(&format!(
            "warning: only the recorded revocations are known: {}\n",
            failure.message
        ));
    }
    Ok(Exit::Done)
}

/// Checks that `directory` is that of the cluster of the command's `own` certificate.
fn check_directory(directory: &Path, own: &CertificateInfo) -> Result<(), Failure> {
    match Some(cluster::load(directory)?.id) == own.subject.as_ref().map(Subject::cluster) {
        true => Ok(()),
        false => Err(Failure::file(directory, &"it belongs to another cluster than --connect")),
    }
}

/// Returns the cluster directory: the given one, or the one that contains a certificate.
fn find_directory(
    arguments: &RevokeArgs,
    config: &ClientConfig,
    own: &CertificateInfo,
) -> Option<PathBuf> {
    let files = arguments.file.iter().chain([&config.certificate_file]);
    let above = files.map(|file| file.with_file_name(".."));
    arguments.authority.clone().into_iter().chain(above).find(|it| check_directory(it, own).is_ok())
}

/// Returns the id and the name of the revocation of all keys that `name` has got so far.
fn of_client(
    name: &str,
    directory: &Path,
    own: &CertificateInfo,
    policy: &Policy,
) -> Result<(String, String), Failure> {
    let subject = Subject::client(cluster::load(directory)?.id, name).map_err(Failure::usage)?;
    if own.subject.as_ref() == Some(&subject) {
        return Err(Failure::usage("this is the command's own client; use another one"));
    }
    // This clock may be behind the one that has issued a certificate.
    let issued = CertificateInfo::read(&directory.join(name).join("client.pem")).ok();
    let issued = issued.and_then(|chain| Some(chain.first()?.not_before));
    let earlier = subject.revoked_until(&policy.revocations().map(String::from).collect());
    let renewed = earlier.map(|until| until + Duration::from_secs(1));
    let until = issued.into_iter().chain(renewed).fold(SystemTime::now(), SystemTime::max);
    let revocation = client_revocation(name, until);
    Ok((sha256_hex(revocation.as_bytes()), revocation))
}

/// Returns whether the cluster directory or the policy has a client of this name, to detect typos.
///
/// The policy may name a client in a rule, a limit or a signing key. The directory may have the
/// client's folder, or a certificate that was issued for its card (a file with its public keys).
fn is_known(name: &str, directory: &Path, policy: &Policy) -> Result<bool, Failure> {
    let limited = policy.principal_limits().map(|(name, _)| name);
    let principals = policy.rules().map(|rule| rule.principal).chain(limited);
    Ok(principals.chain(policy.keys().map(|(name, _)| name)).any(|it| it == name)
        || directory.join(name).exists()
        || card::certificate_of(directory, name)?.is_some())
}

/// Returns the id and the name of each revocation that `directory` has recorded, for `--again`.
///
/// `own` is this command's certificate, which identifies the cluster that it is connected to.
fn recorded(directory: &Path, own: &CertificateInfo) -> Result<Vec<(String, String)>, Failure> {
    let is_own = Some(cluster::load(directory)?.id) == own.subject.as_ref().map(Subject::cluster);
    let mut entries = Vec::new();
    for (id, name) in revoked::read(directory)?.revoked_keys() {
        // An id that is the hash of its name revokes a client by name; other ids revoke a key. A
        // stolen key is unsafe in any cluster, but in another cluster the name may be another
        // client's.
        if is_own || id != sha256_hex(name.as_bytes()) {
            entries.push((id.into(), name.into()));
        } else {
            eprint_line(&format!(
                "not repeated, because it concerns the certificates of another cluster: {name}\n"
            ));
        }
    }
    Ok(entries)
}

/// Describes the credentials of the revoked client or node that stay valid.
fn remaining(arguments: &RevokeArgs, keys: &[CertificateInfo]) -> Option<String> {
    Some(
        match (&arguments.client, arguments.node, keys.first().and_then(|it| it.subject.as_ref())) {
            (Some(name), ..) => {
                format!("tokens of {name} stay valid until you delete them from each tokens file")
            }
            (_, Some(node), _) => format!(
                "replace each token that {node} had in clear text, and its keys for the backups; \
             `quorate certs new-token` stores only hashes"
            ),
            (.., Some(Subject::Client { name, .. })) => format!(
                "other keys of {name} stay valid, such as an older one in client.key.old; `quorate \
             certs revoke --client {name} --authority DIR` revokes them all"
            ),
            _ => return None,
        },
    )
}

/// Revokes the keys or the client that `arguments` select, and waits until that takes effect.
/// Returns the id and the name of each revocation.
///
/// A *rotation* replaces the cluster's authority or secret. It ends when the earlier, *retired*
/// keys are revoked.
async fn revoke(
    client: &Client,
    config: &ClientConfig,
    arguments: &RevokeArgs,
    within: Duration,
) -> Result<Vec<(String, String)>, Failure> {
    let own = read(&config.certificate_file)?.swap_remove(0);
    // Check that the directory of `--authority` belongs to the connected cluster. Skip that for
    // `--again`, which repeats the revocations recorded there after a restore: the restored cluster
    // may have a new id.
    arguments
        .authority
        .iter()
        .filter(|_| !arguments.again)
        .try_for_each(|it| check_directory(it, &own))?;
    // Read the access policy first. If this client may not do so, or the nodes keep no policy, the
    // command then fails before it has changed anything.
    let policies = client.access().policies(within).await;
    let policies = policies.map_err(|error| access::failure(client.kv(), error))?;
    let directory = arguments.authority.as_deref().unwrap_or_else(|| Path::new(""));
    // Collect the certificates whose keys to revoke.
    let (mut keys, mut ends_rotation) = (Vec::new(), arguments.retired);
    if let Some(file) = &arguments.file {
        keys.push(read(file)?.swap_remove(0));
    }
    if let Some(node) = arguments.node {
        let file = directory.join(node.to_string()).join("node.pem");
        // A node that has the cluster's secret could issue new certificates, so replace the secret.
        ends_rotation = cluster::load(directory)?.has_secret;
        // Find the node's certificate. If the node has generated its key itself, the certificate is
        // in the last *bundle*, the file that was issued to it. Otherwise it is in `file`.
        if let Some(bundle) = Bundle::last(directory, node)? {
            keys.push(card::certificate(&bundle.node_certificate)?);
        } else if file.exists() || !ends_rotation {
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
    if let Some(name) = &arguments.client {
        // Also revoke the key on the client's card, the file with its public keys. A renewal would
        // otherwise certify that key again, with a date after this revocation.
        keys.extend(card::certificate_of(directory, name)?);
    }
    if ends_rotation {
        let retired = directory.join(RETIRED_FILE);
        if matches!(retired.try_exists(), Ok(false)) {
            return Err(Failure::file(
                &retired,
                &"it does not exist, so all retired keys are revoked",
            ));
        }
        keys.extend(read(&retired)?);
    }
    if keys.iter().any(|key| key.key_id == own.key_id) {
        return Err(Failure::usage("this is the command's own certificate; use another client"));
    }
    // Turn the certificates into entries for the policy: pairs of an id and a name.
    let mut entries: Vec<_> = keys.iter().map(|it| (it.key_id.clone(), name(it))).collect();
    if let Some(name) = &arguments.client {
        entries.push(of_client(name, directory, &own, &policies[0])?);
    } else if arguments.again {
        entries.extend(recorded(directory, &own)?);
    }
    // Wait until a key is unused only if a member may depend on it. No member depends on the key of
    // a client, or of a node that is not a member.
    let is_needed = |key: &CertificateInfo| match &key.subject {
        Some(Subject::Node { node, .. }) => {
            Some(*node) != arguments.node && member_ids(client).contains(node)
        }
        Some(_) => false,
        None => true,
    };
    if !arguments.force && (arguments.again || keys.iter().any(is_needed)) {
        wait_until_unused(client, config, &entries, arguments.node, within).await.map_err(|problem| {
            let next = if ends_rotation { rotate::revocation(directory) } else { "run this again".into() };
            Failure::service(format!(
                "nothing is revoked yet, because {problem}; give the members their new keys, or use \
                 --force, and {next}"
            ))
        })?;
    }
    // A revoked client also loses the key with which it signs its calls.
    let signer = policies[0].keys().find(|(name, _)| Some(*name) == arguments.client.as_deref());
    // Changing the rules needs the signing key of `ROOT`, so that key can only be replaced.
    if let Some((name, key)) = signer.filter(|(name, _)| *name != ROOT) {
        entries.push((sha256_hex(key.as_bytes()), signing_key_name(name)));
    }
    // Store the revocations in the cluster, and then record them in the cluster directory.
    let edit = |policy: &mut Policy| {
        remove_signing_keys(policy, &entries);
        entries.iter().try_for_each(|(id, name)| policy.revoke_key(id, name))
    };
    let policy = client
        .access()
        .change(edit, within)
        .await
        .map_err(|it| access::failure(client.kv(), it))?;
    match find_directory(arguments, config, &own).map(|it| revoked::record(&it, &policy)) {
        Some(Ok(())) => {}
        Some(Err(failure)) => eprint_line(&format!("warning: {}\n", failure.message)),
        None => eprint_line("without --authority, this is not recorded for `certs rotate`\n"),
    }
    if ends_rotation {
        rotate::finish(directory)?;
    }
    // A node may check writes against a copy of the policy that is up to `WRITE_LEASE` old. Wait
    // that long, so that no node still accepts a write with a revoked key. A client's revocation
    // covers its certificates up to a point in time. The wait also gets past that time, so that the
    // client's next certificate is valid.
    tokio::time::sleep(WRITE_LEASE + CLOCK_RATE_MARGIN).await;
    if let Some((name, _)) = signer {
        let state = if name == ROOT { "stays valid" } else { "is removed, too" };
        eprint_line(&format!(
            "the signing key of {name} {state}; `quorate access key` sets a new one"
        ));
    }
    if arguments.again {
        warn_of_other_signing_keys(&policy, &entries);
    }
    remaining(arguments, &keys).iter().for_each(|advice| eprint_line(advice));
    check_in_effect(client, &keys).await?;
    // Report an unknown name only after revoking it. It may be a typo, but the operator may also
    // have deleted the folder of a stolen client, which must still be revoked.
    if let Some(name) = &arguments.client
        && !is_known(name, directory, &policies[0])?
    {
        let message = format!(
            "revoked the name {name}, but neither {} nor the access rules have such a client; \
             check the spelling, unless you have deleted its folder, or etcd.client_names has it",
            directory.display()
        );
        return Err(Failure { exit: Exit::Problems, message });
    }
    Ok(entries)
}

fn signing_key_name(principal: &str) -> String {
    format!("signing key of {principal}")
}

/// Warns if a principal whose signing key was revoked still has a key in the policy. The policy
/// does not show whether that key was set before or after the revocation.
fn warn_of_other_signing_keys(policy: &Policy, revoked: &[(String, String)]) {
    let names = BTreeSet::from_iter(revoked.iter().map(|(_, name)| name));
    for (principal, _) in policy.keys().filter(|it| names.contains(&signing_key_name(it.0))) {
        eprint_line(&format!(
            "warning: {principal} was revoked, but has another signing key; unless you set that one \
             after the revocation, run `quorate certs revoke --client {principal}` again\n"
        ));
    }
}

/// Removes the signing keys whose hashes are `revoked`. Only the node that a client dials checks
/// its TLS key, and a validator may skip that.
fn remove_signing_keys(policy: &mut Policy, revoked: &[(String, String)]) {
    let is_revoked = |key: &str| {
        let hash = sha256_hex(key.as_bytes());
        revoked.iter().any(|(id, _)| *id == hash)
    };
    let names = policy.keys().filter(|(_, key)| is_revoked(key)).map(|(name, _)| name.to_owned());
    Vec::from_iter(names).iter().for_each(|name| policy.remove_key(name));
}

/// Fails if the revocation of a node's or an issuer's key still needs the approval of operators.
async fn check_in_effect(client: &Client, keys: &[CertificateInfo]) -> Result<(), Failure> {
    let of_nodes = keys.iter().filter(|key| !matches!(key.subject, Some(Subject::Client { .. })));
    let ids = Vec::from_iter(of_nodes.map(|key| &key.key_id));
    if ids.is_empty() || !client.backend().status().members_may_lie() {
        return Ok(());
    }
    let statuses = client.statuses(STATUS_TIMEOUT).await;
    if !statuses.iter().flat_map(|(_, status)| status).any(|it| it.has_operators == Some(true)) {
        return Ok(());
    }
    let message = format!(
        "the revocation is stored, but a node with operators refuses the key of a node or an \
         issuer only with their approval: each must add {ids:?} to node.approved_revocations, and \
         restart its node"
    );
    Err(Failure { exit: Exit::Problems, message })
}

/// Removes a member. An unknown id is an error, unless it `is_known` from a certificate.
async fn remove(
    client: &Client,
    node: NodeId,
    is_known: bool,
    within: Duration,
) -> Result<(), Failure> {
    let backend = client.backend();
    if member_ids(client).contains(&node) {
        let removed = backend.admin().change_members(MemberChange::Remove { node }, within).await;
        return removed.map_err(Failure::service);
    }
    match is_known {
        true => Ok(()),
        false => Err(Failure::usage(format!(
            "{node} is not a member; if it had the secret, run `certs new-secret`, and then \
             `certs revoke --retired`, which alone completes an interrupted attempt"
        ))),
    }
}

/// Why the command could not confirm that the members work without the keys to revoke.
#[derive(Debug, thiserror::Error)]
enum InUseError {
    /// The command's own TLS files, which the check needs, cannot be loaded.
    #[error(transparent)]
    Identity(#[from] CredentialError),
    /// A member cannot be reached without these keys, so revoking them would isolate it.
    #[error("a member would be cut off ({0})")]
    CutOff(Unreached),
}

/// Why a member is unreachable for a test client that already rejects the keys to revoke.
#[derive(Debug, thiserror::Error)]
enum Unreached {
    /// The test client could not connect to any node.
    #[error(transparent)]
    Connect(ClientError),
    #[error("this client has no address of {member}")]
    NoAddress { member: NodeId },
    /// The member did not answer a status request.
    #[error(transparent)]
    Status(StatusError),
}

/// Waits until no member, except `removed`, presents a certificate that depends on `keys`.
///
/// It connects a test client that already rejects `keys`, which are pairs of an id and a name, and
/// asks every member for its status. It repeats that until all answer, for at most `within`.
async fn wait_until_unused(
    client: &Client,
    config: &ClientConfig,
    keys: &[(String, String)],
    removed: Option<NodeId>,
    within: Duration,
) -> Result<(), InUseError> {
    let identity =
        Identity::load(&config.authority_file, &config.certificate_file, &config.key_file);
    let identity = identity?.refusing(keys.iter().map(|(id, _)| id.clone()));
    let mut config = config.clone();
    config.connect_within = STATUS_TIMEOUT;
    let (began, mut has_printed) = (Instant::now(), false);
    loop {
        let problem = match Client::connect_as(identity.clone(), config.clone()).await {
            Ok(strict) => {
                let mut statuses = strict.statuses(STATUS_TIMEOUT).await;
                strict.close().await;
                let mut needed = member_ids(client).into_iter().filter(|it| Some(*it) != removed);
                // Find the first member that has not answered.
                needed.find_map(|member| {
                    match statuses.iter().position(|(node, _)| *node == member) {
                        Some(at) if statuses[at].1.is_ok() => None,
                        Some(at) => statuses.swap_remove(at).1.err().map(Unreached::Status),
                        None => Some(Unreached::NoAddress { member }),
                    }
                })
            }
            Err(error) => Some(Unreached::Connect(error)),
        };
        match problem {
            None => return Ok(()),
            Some(problem) if began.elapsed() >= within => {
                return Err(InUseError::CutOff(problem));
            }
            Some(problem) => {
                if !std::mem::replace(&mut has_printed, true) {
                    eprint_line(&format!(
                        "waits until neither a member nor this client needs these keys: {problem}\n"
                    ));
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    }
}

fn member_ids(client: &Client) -> Vec<NodeId> {
    let status = client.backend().status();
    status.groups.iter().flat_map(members).map(|(node, _)| node).collect()
}

fn read(file: &Path) -> Result<Vec<CertificateInfo>, Failure> {
    CertificateInfo::read(file).map_err(Failure::usage)
}

/// Names the holder of a key, and when it got the key.
fn name(key: &CertificateInfo) -> String {
    let name: String = key.common_name.chars().take(100).collect();
    format!(
        "{name} of {}",
        humantime::format_rfc3339_seconds(key.not_before.max(SystemTime::UNIX_EPOCH))
    )
}
