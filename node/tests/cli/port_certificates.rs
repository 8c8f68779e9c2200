//! The certificates and keys of the HTTP and etcd ports, as OpenSSL makes them.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime};

use quorate::tls::{Authority, Validity};

use crate::common::installed::skips_without;
use crate::common::process::{Cluster, Process, free_addresses};
use crate::common::wait::{poll, wait_until};
use crate::common::{Ended, refused};

const SELF_SIGNED: &str = "openssl req -x509 -nodes -subj /CN=app -newkey";

fn shell(cluster: &Cluster, script: &str) -> Ended {
    let mut command = cluster.place.bare_of("sh");
    command.args(["-c", &format!("umask 077; {script}")]);
    Ended::of(command)
}

fn check(cluster: &Cluster, certificate: &str, key: &str) -> Ended {
    let mut command = cluster.place.bare();
    command.args(["--config", "cluster/n1/node.toml", "config", "check"]);
    Ended::of(with_http(command, "127.0.0.1:0", certificate, key))
}

fn with_http(mut command: Command, listen: &str, certificate: &str, key: &str) -> Command {
    command.env("QUORATE_HTTP_LISTEN", listen).env("QUORATE_HTTP_CERTIFICATE_FILE", certificate);
    command.env("QUORATE_HTTP_KEY_FILE", key);
    command
}

#[test]
fn unusable_file_is_refused_with_its_cause() {
    if skips_without("openssl") {
        return;
    }
    let cluster = Cluster::new(1, "raft");
    let script = format!(
        "set -e; {SELF_SIGNED} rsa:2048 -keyout a.key -out a.pem
         {SELF_SIGNED} rsa:2048 -keyout b.key -out b.pem; cat b.pem a.pem > reversed.pem
         {SELF_SIGNED} rsa:1024 -keyout weak.key -out weak.pem
         openssl pkey -in a.key -aes128 -passout pass:example -out locked.key
         openssl rsa -in a.key -traditional -aes128 -passout pass:example -out old.key
         openssl x509 -in a.pem -outform der -out a.der"
    );
    assert_eq!(shell(&cluster, &script).code, 0);
    assert_eq!(check(&cluster, "a.pem", "a.key").code, 0);
    for (certificate, key, cause) in [
        ("a.pem", "locked.key", "encrypted with a passphrase"),
        ("a.pem", "old.key", "encrypted with a passphrase"),
        ("a.pem", "a.pem", "no private key"),
        ("a.pem", "b.key", "does not match"),
        ("reversed.pem", "a.key", "put that certificate first"),
        ("weak.pem", "weak.key", "RSA with 2,048"),
        ("a.der", "a.key", "convert DER"),
    ] {
        refused(&check(&cluster, certificate, key), 2, &[cause]);
    }
}

#[test]
fn expired_certificate_of_a_port_is_reported_until_it_is_replaced() {
    let (cluster, day) = (Cluster::new(1, "raft").with_patient_client(), Duration::from_hours(24));
    let save = |not_after: SystemTime| {
        let validity = Validity { not_before: not_after - 400 * day, not_after };
        let [certificate, key] = ["web.pem", "web.key"].map(|name| cluster.place.path(name));
        let _ = (fs::remove_file(&certificate), fs::remove_file(&key));
        Authority::create("web", validity).unwrap().save(&certificate, &key).unwrap();
    };
    save(SystemTime::now() - day);
    refused(&check(&cluster, "web.pem", "web.key"), 1, &["web.pem: expired 1 day ago"]);
    let address = free_addresses(1).remove(0);
    let command = |command| with_http(command, &address, "web.pem", "web.key");
    let mut show = cluster.place.bare();
    show.args(["--config", "cluster/n1/node.toml", "certs", "show"]);
    let shown = Ended::of(command(show));
    assert!(shown.code == 1 && shown.out.contains("web.pem"), "{}", shown.out);

    let mut node = Process::spawn(command(cluster.serve_command(1)));
    node.wait_for("the TLS certificate in http.certificate_file has expired");
    let client = "--cert cluster/client/client.pem --key cluster/client/client.key";
    let scrape = format!("curl -sk --noproxy '*' {client} https://{address}/metrics");
    let has = |series: &str| shell(&cluster, &scrape).out.contains(series);
    wait_until(|| has(r#"expiry_time_seconds{certificate="http.certificate_file"}"#));
    save(SystemTime::now() + 300 * day);
    wait_until(|| has(r#"quorate_problem{kind="certificate_expiring"} 0"#));
}

#[test]
fn etcd_port_serves_exactly_the_self_signed_client_that_is_listed() {
    if skips_without("openssl") {
        return;
    }
    let (cluster, address) = (Cluster::new(1, "raft"), free_addresses(1).remove(0));
    let script = format!(
        "set -e; for it in app twin; do {SELF_SIGNED} rsa:2048 -keyout $it.key -out $it.pem; done
         openssl req -x509 -subj /CN=app -key app.key -out again.pem; cp app.key again.key
         echo keyUsage=digitalSignature > usage
         openssl req -new -subj /CN=a -key twin.key -out request
         openssl x509 -req -in request -CA app.pem -CAkey app.key -extfile usage -out issued.pem
         cp twin.key issued.key"
    );
    assert_eq!(shell(&cluster, &script).code, 0);
    let mut command = cluster.serve_command(1);
    command
        .env("QUORATE_ETCD_LISTEN", &address)
        .env("QUORATE_ETCD_CLIENT_NAMES", "a=client, app=client");
    command.env("QUORATE_ETCD_CLIENT_AUTHORITY_FILE", "app.pem");
    let mut node = Process::spawn(command);
    let read_as = |name: &str| {
        let options = format!("--cert {name}.pem --key {name}.key -d '{{\"key\":\"aw==\"}}'");
        shell(
            &cluster,
            &format!("curl -fsSk --noproxy '*' {options} https://{address}/v3/kv/range"),
        )
    };
    poll(|| Some(read_as("app")).filter(|it| it.code == 0).ok_or_else(|| read_as("app").err));
    assert!(read_as("twin").code != 0 && read_as("again").code != 0);
    node.wait_for("is that of an authority (CA:TRUE)");
    assert_ne!(read_as("issued").code, 0, "a client may not issue certificates");
}
