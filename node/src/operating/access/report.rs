//! Prints an access policy, with the default rules of the node if they are known.
//!
//! A *principal* is the name of a client. While the policy has no rules, the *default rules* apply:
//! they give all rights to the principals in the node's setting `cluster.admin`.

use quorate::access::{Limit, Policy, Right, Rule};
use serde_json::{Value, json};

/// Returns the policy as JSON, with the numbers of the groups that have another one.
pub(super) fn json(policy: &Policy, defaults: Option<&Policy>, differing: &[usize]) -> Value {
    let rules = policy.rules().map(|rule| {
        let Rule { principal, namespaces, .. } = rule;
        json!({ "principal": principal, "namespaces": namespaces.as_str(), "rights": rights(&rule) })
    });
    let limits = limits(policy).map(|(field, subject, limit)| {
        json!({
            field: subject,
            "writes_per_second": limit.writes_per_second,
            "bytes_per_second": limit.bytes_per_second,
            "stored_bytes": limit.stored_bytes,
            "total_bytes": limit.total_bytes,
        })
    });
    let keys = policy.keys().map(|(name, key)| json!({ "principal": name, "public_key": key }));
    let revoked = policy.revoked_keys().map(|(id, name)| json!({ "key_id": id, "name": name }));
    json!({
        "version": policy.version(),
        "enforced": policy.is_enforced(),
        "rules": Value::from_iter(rules),
        "default_admins": defaults.map(administrators),
        "limits": Value::from_iter(limits),
        "keys": Value::from_iter(keys),
        "revoked": Value::from_iter(revoked),
        "differing_groups": differing,
    })
}

/// Returns the summary, and a line for each rule, limit, key and revocation.
pub(super) fn text(policy: &Policy, defaults: Option<&Policy>) -> String {
    let mut rows = Vec::new();
    for rule in policy.rules() {
        let Rule { principal, namespaces, .. } = rule;
        rows.push(
            ["rule", principal, namespaces.as_str(), &rights(&rule).join(",")].map(String::from),
        );
    }
    for (field, subject, limit) in limits(policy) {
        rows.push(["limit", field, subject, &limit_text(limit)].map(String::from));
    }
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let [first, second] = [1, 2].map(|column| width(column).unwrap_or_default());
    let mut lines = vec![summary(policy, defaults)];
    lines.extend(
        rows.iter().map(|[kind, a, b, c]| format!("{kind:5}  {a:first$}  {b:second$}  {c}")),
    );
    lines.extend(policy.keys().map(|(name, key)| format!("key    {name:first$}  {key}")));
    lines.extend(policy.revoked_keys().map(|(id, name)| format!("revoked  {id}  {name}")));
    lines.join("\n")
}

/// Returns one line with the version of `policy` and its number of rules.
///
/// If the policy has no rules, the line says which principals have rights under `defaults`, the
/// node's default rules. `defaults` is `None` if they are unknown.
pub(super) fn summary(policy: &Policy, defaults: Option<&Policy>) -> String {
    let rules = match policy.rules().count() {
        0 => match defaults.map(administrators).as_deref() {
            None => "no rules".into(),
            // The setting `cluster.admin` lists the only principals that have rights while there
            // are no rules. If it is empty, the node restricts none.
            Some([]) => "no rules, so every principal may do everything".into(),
            Some(names) => {
                format!(
                    "no rules, so only cluster.admin has rights; on this node: {}",
                    names.join(", ")
                )
            }
        },
        1 => "1 rule".into(),
        count => format!("{count} rules"),
    };
    format!("policy version {}: {rules}", policy.version())
}

/// Returns the principals to which the default rules give all rights.
fn administrators(defaults: &Policy) -> Vec<&str> {
    defaults.rules().filter(|rule| rule.rights == [Right::Admin]).map(|it| it.principal).collect()
}

fn rights(rule: &Rule<'_>) -> Vec<&'static str> {
    rule.rights.iter().copied().map(Right::name).collect()
}

/// Returns each limit with the kind and the name of its subject.
fn limits(policy: &Policy) -> impl Iterator<Item = (&'static str, &str, Limit)> {
    let principals = policy.principal_limits().map(|(name, limit)| ("principal", name, limit));
    let namespaces =
        policy.namespace_limits().map(|(it, limit)| ("namespaces", it.as_str(), limit));
    principals.chain(namespaces)
}

fn limit_text(limit: Limit) -> String {
    let parts = [
        limit.writes_per_second.map(|rate| format!("{rate} writes/s")),
        limit.bytes_per_second.map(|rate| format!("{rate} bytes/s")),
        limit.stored_bytes.map(|bytes| format!("{bytes} bytes stored")),
        limit.total_bytes.map(|bytes| format!("{bytes} bytes in all")),
    ];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "exempt".into() } else { parts.join(", ") }
}
