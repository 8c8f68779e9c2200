//! Nodes, their ports and clients follow renewed TLS files without a signal.

use std::fs;
use std::process::Command;

use quorate::tls::{Authority, CertificateInfo, Validity};
use rustix::process::Signal;

use crate::common::installed::skips_without;
use crate::common::process::{Cluster, Process, free_addresses};
use crate::common::wait::wait_until;

#[test]
fn running_node_and_client_move_to_another_authority_by_their_files_alone() {
    if skips_without("curl") {
        return;
    }
    let (cluster, http) =
        (Cluster::new(1, "raft").with_patient_client(), free_addresses(1).remove(0));
    let at = |name: &str| cluster.place.path(&format!("cluster/{name}"));
    let mut serve = cluster.serve_command(1);
    serve.env("QUORATE_HTTP_LISTEN", &http);
    let mut node = Process::spawn(serve);
    node.wait_for("is ready");
    let seen = fs::File::create(at("seen")).unwrap();
    let _watcher = Process::spawn_into(seen, cluster.command(&["watch", "a/b"]));
    let is_seen = |key: &str| {
        cluster.ok(&["kv", "put", "a/b", key, "value"]);
        fs::read_to_string(at("seen")).unwrap().contains(key)
    };
    wait_until(|| is_seen("before"));

    let (day, mut keys) = (Validity::days(1), Vec::new());
    let authority = Authority::create("outside", day).unwrap();
    for holder in ["n1/node", "client/client"] {
        let [certificate, key] = ["pem", "key"].map(|kind| at(&format!("{holder}.{kind}")));
        let subject = CertificateInfo::read(&certificate).unwrap().remove(0).subject.unwrap();
        let issued = authority.issue_for_hosts(&subject, &["127.0.0.1"], day).unwrap();
        fs::write(at("old.pem"), [&certificate, &key].map(|it| fs::read(it).unwrap()).concat())
            .unwrap();
        fs::write(key.with_file_name("authority.pem"), authority.certificate_pem()).unwrap();
        fs::write(certificate, issued.certificate_pem()).unwrap();
        keys.push((key, issued));
    }
    let serves = |authority: &str, more: &[&str]| {
        let mut curl = Command::new("curl");
        curl.current_dir(at("")).args(["-sf", "--noproxy", "*", "--cacert", authority]).args(more);
        curl.arg(format!("https://{http}/healthz")).output().unwrap().status.success()
    };
    node.wait_for("has the problem certificate_reload_failed");
    assert!(serves("authority.pem", &["--cert", "old.pem"]), "the old pair stays in use");

    for (file, issued) in keys {
        fs::write(file, issued.key_pem().expose()).unwrap();
    }
    node.wait_for("no longer has the problem certificate_reload_failed");
    wait_until(|| is_seen("after") && serves("n1/authority.pem", &[]));
    assert!(!serves("n1/authority.pem", &["--cert", "old.pem"]));
    assert!(node.wait_for("port refuses a client").contains("signed by another CA"));
    node.signal(Signal::TERM);
    assert!(!node.end().1.contains("certificate_expiring"), "a day is all of its lifetime");
}
