//! `quorate access`: shows and changes the access policy.

pub(crate) mod arguments;
mod report;

use std::path::Path;
use std::time::Duration;

use quorate::access::{Access, AccessError, DenialKind, Policy, PolicyError, ROOT, Right};
use quorate::certificate::{Scheme, SigningKey};
use quorate::config::read_signing_key;
use quorate::{Kv, ShardKey};
use serde_json::json;

use self::arguments::{AccessCommand, PolicyCommand};
use crate::cli::Output;
use crate::exit::{Exit, Failure};
use crate::keys::kv::{close_session, read_failure, write_failure};
use crate::nodes::cluster_status::status_hint;
use crate::nodes::target::{self, TargetSpec};
use crate::nodes::within::Within;
use crate::terminal::output::{print_as, print_done};
use crate::terminal::output_file::{self, write_new};
use crate::terminal::stderr::eprint_line;

/// The advice after a change whose outcome is unknown.
const MAY_BE_CHANGED: &str = "the policy may have changed in some groups; `quorate access sync` \
    gives all groups the same policy, and prints it";

pub(crate) async fn run(
    spec: impl FnOnce() -> Result<TargetSpec, Failure>,
    command: &AccessCommand,
    within: Within,
    output: Output,
) -> Result<Exit, Failure> {
    let command = match command {
        AccessCommand::Keygen { file, scheme } => return keygen(file, *scheme, output),
        AccessCommand::Policy(command) => command,
    };
    let target = spec()?.open_guarded().await?;
    let work = execute(target.kv(), command, within.time(), output);
    let result = within.unless_majority_lost(&target, Duration::ZERO, work).await;
    let result = result.unwrap_or_else(|reason| match command {
        PolicyCommand::List | PolicyCommand::Check { .. } => Err(Failure::service(reason)),
        _ => Err(Failure::service(format!("{reason}; {MAY_BE_CHANGED}"))),
    });
    close_session(target.kv()).await;
    target.close(result).await
}

/// Runs an `access` subcommand that shows or changes the policy, and prints the result. Each
/// consensus group has its own copy of the policy. `within` limits how long each request waits.
async fn execute(
    kv: &Kv,
    command: &PolicyCommand,
    within: Duration,
    output: Output,
) -> Result<Exit, Failure> {
    let access = Access::new(kv.clone());
    // Applies `edit` to the policy. `force` is the subcommand's `--force`, or `false` if it has
    // none.
    let change = async |force: bool, edit: &dyn Fn(&mut Policy) -> Result<(), PolicyError>| {
        let access = if force { access.clone().forced() } else { access.clone() };
        access.change(edit, within).await
    };
    // Fetches the node's default rules, which apply only while the policy has no rules.
    let defaults = async |policy: &Policy| match policy.is_enforced() {
        true => Ok(Policy::default()),
        false => access.default_rules(within).await,
    };
    let changed = match command {
        PolicyCommand::List => {
            let policies = access.policies(within).await.map_err(|error| failure(kv, error))?;
            let defaults = defaults(&policies[0]).await.map_err(|error| failure(kv, error))?;
            return list(&policies, &defaults, output);
        }
        PolicyCommand::Check { principal, shard } => {
            let policies = access.policies(within).await.map_err(|error| failure(kv, error))?;
            // Use the policy of the group that holds the namespace.
            let group = kv.session().backend().group(shard).number() as usize;
            let policy = policies.get(group).unwrap_or_else(|| &policies[0]);
            let defaults = defaults(policy).await.map_err(|error| failure(kv, error))?;
            let policy = if policy.is_enforced() { policy } else { &defaults };
            return check(policy, principal, shard, output);
        }
        PolicyCommand::Grant { principal, namespaces, rights, force } => {
            change(force.force, &|policy| policy.grant(principal, namespaces.clone(), rights)).await
        }
        PolicyCommand::Revoke { principal, namespaces, rights, force } => {
            let rights = if rights.is_empty() { &Right::ALL } else { &rights[..] };
            change(force.force, &|policy| policy.revoke(principal, namespaces, rights)).await
        }
        PolicyCommand::Remove { principal, force } => {
            change(force.force, &|policy| policy.remove(principal)).await
        }
        PolicyCommand::Limit { subject, amounts } => {
            change(false, &|policy| subject.set_limit(policy, Some(amounts.limit()))).await
        }
        PolicyCommand::Unlimit { subject } => {
            change(false, &|policy| subject.set_limit(policy, None)).await
        }
        PolicyCommand::Key { principal, key, force } => {
            let key = String::from(key.clone());
            change(force.force, &|policy| policy.set_key(principal, &key)).await
        }
        PolicyCommand::Sync => access.sync(within).await,
        PolicyCommand::Disable { root_key: None } => access.disable(within).await,
        PolicyCommand::Disable { root_key: Some(file) } => {
            let key = read_signing_key(file, ROOT).map_err(target::failure)?;
            access.clone().signed_by(key).disable(within).await
        }
    };
    let policy = changed.map_err(|error| failure(kv, error))?;
    // Ignore an error here. The change has succeeded, but may have removed this client's right to
    // read the default rules.
    let defaults = defaults(&policy).await.ok();
    let text = || match command {
        PolicyCommand::Sync => report::text(&policy, defaults.as_ref()),
        _ => report::summary(&policy, defaults.as_ref()),
    };
    print_done(output, || report::json(&policy, defaults.as_ref(), &[]), text);
    Ok(Exit::Done)
}

fn list(policies: &[Policy], defaults: &Policy, output: Output) -> Result<Exit, Failure> {
    let policy = &policies[0];
    let differing: Vec<_> = (0..policies.len()).filter(|at| policies[*at] != *policy).collect();
    let json = || report::json(policy, Some(defaults), &differing);
    print_as(output, json, || report::text(policy, Some(defaults)))?;
    let Some(first) = differing.first() else { return Ok(Exit::Done) };
    eprint_line(&format!(
        "warning: {} of {} groups have another policy, such as g{first} with version {}; unless a \
         change is in progress, run `quorate access sync`\n",
        differing.len(),
        policies.len(),
        policies[*first].version(),
    ));
    Ok(Exit::Problems)
}

fn check(
    policy: &Policy,
    principal: &str,
    shard: &ShardKey,
    output: Output,
) -> Result<Exit, Failure> {
    let rights = Right::ALL.into_iter().filter(|right| policy.allows(principal, *right, shard));
    let rights: Vec<_> = rights.map(Right::name).collect();
    print_as(
        output,
        || json!({ "principal": principal, "namespace": shard.as_str(), "rights": rights }),
        || if rights.is_empty() { "none".into() } else { rights.join(",") },
    )?;
    Ok(if rights.is_empty() { Exit::Problems } else { Exit::Done })
}

fn keygen(file: &Path, scheme: Scheme, output: Output) -> Result<Exit, Failure> {
    let key = SigningKey::generate(scheme).map_err(Failure::service)?;
    write_new(file, key.to_text().as_bytes(), output_file::Access::Secret)
        .map_err(|error| Failure::file(file, &error))?;
    let public = String::from(key.public().clone());
    let file = file.display().to_string();
    print_as(output, || json!({ "file": file, "public_key": public }), || public.clone())?;
    Ok(Exit::Done)
}

pub(crate) fn failure(kv: &Kv, error: AccessError) -> Failure {
    if let Some(denial) = error.denial().filter(|it| it.kind == DenialKind::UnsafeChange) {
        return Failure::usage(format!("{denial}; see `quorate access --help`"));
    }
    match error {
        AccessError::Invalid(_) => Failure::usage(error),
        AccessError::Differs { .. } => {
            Failure::service(format!("{error} with `quorate access sync`"))
        }
        AccessError::Unfinished { .. } => Failure::service(format!("{error}; {MAY_BE_CHANGED}")),
        error if error.may_commit() => {
            Failure::service(format!("not decided in time: {}; {MAY_BE_CHANGED}", status_hint(kv)))
        }
        AccessError::Read(error) => read_failure(kv, error),
        AccessError::Write(error) => write_failure(kv, error),
        error => Failure::service(error),
    }
}
