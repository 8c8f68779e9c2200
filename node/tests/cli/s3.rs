//! Backups and archives in S3.

use std::fs::{self, File};
use std::process::Command;

use crate::common::process::{Cluster, Process};
use crate::common::s3::{BODY_BYTES_MAX, S3};
use crate::common::wait::wait_until;
use crate::common::{Ended, TestDir};

const URL: &str = "s3://bucket/shop";

/// Directs a command to the server, on a machine without CA certificates.
fn with_s3(mut command: Command, place: &TestDir, s3: &S3) -> Command {
    for (name, _) in std::env::vars_os() {
        let upper = name.to_string_lossy().to_uppercase();
        if upper.starts_with("AWS_") || upper.starts_with("SSL_") || upper.ends_with("_PROXY") {
            command.env_remove(name);
        }
    }
    if !place.path("keys").exists() {
        write_keys(place, "");
    }
    fs::create_dir_all(place.path("no certificates")).unwrap();
    command
        .env("SSL_CERT_DIR", place.path("no certificates"))
        .env("AWS_ENDPOINT_URL", format!("http://{}", s3.address))
        .env("AWS_ALLOW_HTTP", "true")
        .env("AWS_SHARED_CREDENTIALS_FILE", place.path("keys"));
    command
}

fn write_keys(place: &TestDir, token: &str) {
    let keys = format!(
        "[default]\naws_access_key_id = someone\naws_secret_access_key=hunter2\n\
         aws_session_token = {token}\n[other]\naws_session_token = wrong\n"
    );
    fs::rename(place.write("keys.new", keys), place.path("keys")).unwrap();
}

#[track_caller]
fn ok(command: Command) -> Ended {
    let ended = Ended::of(command);
    assert_eq!(ended.code, 0, "{}", ended.err);
    ended
}

fn scheduled(cluster: &Cluster, s3: &S3) -> Command {
    let mut serve = with_s3(cluster.serve_command(1), &cluster.place, s3);
    serve.env("QUORATE_BACKUP_URL", URL).env("QUORATE_BACKUP_INTERVAL", "1s");
    serve
}

fn manifests(s3: &S3) -> usize {
    s3.bucket().objects.keys().filter(|key| key.starts_with("shop/backups/")).count()
}

#[test]
fn restore_outlasts_an_outage_of_a_bucket_with_object_lock() {
    let (place, s3) = (TestDir::new(), S3::start());
    let run = |arguments: &[&str]| ok(with_s3(place.command(arguments), &place, &s3));
    run(&["kv", "put", "o/n", "k", "v"]);
    run(&["backup", URL]);
    assert!(run(&["backup", "list", URL]).out.contains("  timeline first"));
    fs::remove_dir_all(place.data()).unwrap();
    // Each kind of failure outlasts the client's own retries.
    s3.bucket().outage = (7, 7);
    assert!(run(&["restore", URL]).err.contains("is unavailable"));
    assert_eq!(run(&["kv", "get", "o/n", "k"]).out.trim_end(), "v");
}

#[test]
fn large_archive_is_sent_in_parts() {
    const EVENT_BYTES: usize = 900 << 10;
    let (place, s3) = (TestDir::new(), S3::start());
    let events = |words: &str| with_s3(place.command(words.split(' ')), &place, &s3);
    let (event, count) = ("x".repeat(EVENT_BYTES), BODY_BYTES_MAX / EVENT_BYTES + 1);
    let file = place.write("event", &event);
    for _ in 0..count {
        let mut append = events("events append o/n large - --status done");
        append.stdin(File::open(&file).unwrap());
        ok(append);
    }
    ok(events(&format!("events archive o/n --status done --to {URL}")));
    let read = ok(events(&format!("events read o/n large --from {URL}"))).out;
    assert_eq!(read.lines().filter(|line| line.ends_with(&event)).count(), count);
}

#[test]
fn schedule_reads_a_renewed_session_token() {
    let (cluster, s3) = (Cluster::new(1, "local"), S3::start());
    s3.bucket().token = Some("first".into());
    write_keys(&cluster.place, "first");
    let mut node = Process::spawn(scheduled(&cluster, &s3));
    wait_until(|| manifests(&s3) > 0);
    s3.bucket().token = Some("second".into());
    node.wait_for("ExpiredToken");
    let before = manifests(&s3);
    // The expiry may have left a lease behind.
    s3.bucket().objects.retain(|key, _| !key.starts_with("shop/running/"));
    write_keys(&cluster.place, "second");
    wait_until(|| manifests(&s3) > before);
    cluster.close(vec![node]);
}

#[test]
fn schedule_frees_a_location_that_failed_backups_have_filled() {
    let (cluster, s3) = (Cluster::new(1, "local"), S3::start());
    s3.bucket().quota = Some(1 << 20);
    s3.bucket().objects.insert(format!("shop/chunks/{:064}", 0), vec![0; 1 << 20]);
    let mut node = Process::spawn(scheduled(&cluster, &s3));
    node.wait_for("QuotaExceeded");
    wait_until(|| manifests(&s3) > 0);
    cluster.close(vec![node]);
}

#[cfg(target_os = "linux")]
#[test]
fn node_without_ca_certificates_serves_and_reports_its_schedule() {
    let (cluster, s3) = (Cluster::new(1, "local"), S3::start());
    let mut serve = scheduled(&cluster, &s3);
    serve.env("AWS_ENDPOINT_URL", format!("https://{}", s3.address));
    let mut node = Process::spawn(serve);
    node.wait_for("is ready");
    node.wait_for("install the system's CA certificates");
    cluster.close(vec![node]);
}
