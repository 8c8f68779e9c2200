//! Revocations, rotations and restores, as curl sees them with the TLS library of the system.

use std::fs;
use std::time::{Duration, SystemTime};

use quorate::tls::CertificateInfo;
use quorate_transport_quic::{client_revocation, sha256_hex};

use crate::common::Ended;
use crate::common::installed::skips_without;
use crate::common::machines::{Machines, SITES};
use crate::common::process::Process;
use crate::common::wait::wait_until;

const READ: &str = "/v1/ns/a/b/kv/k";
const ETCD_PUT: &str = r#"/v3/kv/put -d {"key":"YQ=="}"#;

fn one(more: &str) -> (Machines, Process) {
    let machines = Machines::with_founders(1, &format!("--clients client,app {more}"));
    let node = machines.ready("a", 0);
    machines.ok("kv put a/b k v");
    (machines, node)
}

#[test]
fn revoked_client_stays_out_with_all_its_keys_until_it_gets_a_new_one() {
    if skips_without("curl") {
        return;
    }
    let (machines, mut node) = one("--admin client,app");
    let renew = |old: &str| {
        machines.copy("cluster/app", &format!("cluster/{old}"));
        machines.place.ok("certs renew --authority cluster --client app");
    };
    renew("first");
    machines.ok("backup saved");
    machines.ok("certs revoke --client app --authority cluster");
    renew("second");
    let answers =
        |site, request| ["first", "second", "app"].map(|it| machines.curl(it, site, request));
    assert_eq!([answers(0, READ), answers(0, ETCD_PUT)], [[0, 0, 200]; 2]);

    machines.place.ok("init-node n9=127.0.0.1:1 --authority cluster");
    let mut gateway =
        machines.line("--connect cluster/app/client.toml --config g.toml etcd-gateway");
    machines.place.write(
        "g.toml",
        "[http]\ncertificate_file = 'cluster/n9/node.pem'\nkey_file = 'cluster/n9/node.key'",
    );
    gateway.env("QUORATE_ETCD_LISTEN", &machines.addresses[2 * SITES + 1]);
    let mut gateway = Process::spawn(gateway);
    gateway.wait_for("has the etcd API");
    assert_eq!(answers(1, ETCD_PUT).map(|status| status == 200), [false, false, true]);

    node.kill();
    let restore = machines.line(
        "restore saved --keep-identity --revoked cluster/revoked.txt \
         --config cluster/node/node.toml --data-dir b",
    );
    assert!(Ended::of(restore).err.contains("certs revoke --again"));
    let _node = machines.ready("b", 0);
    assert_eq!(answers(0, READ), [0, 0, 200]);
    machines.ok("certs revoke --again --authority cluster");
    assert!(machines.ok("access list").contains("all keys of client app"));

    assert!(
        machines.run("client", "certs revoke cluster/app/client.pem").err.contains("--client app")
    );
    let rotated = Ended::of(machines.line("certs rotate --authority cluster"));
    assert_eq!(rotated.err.matches("gets no new certificate").count(), 3, "{rotated:?}");
}

#[test]
fn revocation_of_a_client_covers_a_certificate_from_a_clock_that_is_ahead() {
    let (machines, _node) = one("");
    // The next certificate begins after this, as if the clock had been ahead at a revocation.
    let ahead = SystemTime::now() + Duration::from_secs(3600);
    let revocation = client_revocation("app", ahead);
    let record = format!("{} {revocation}\n", sha256_hex(revocation.as_bytes()));
    machines.place.write("cluster/revoked.txt", &record);
    machines.place.ok("certs renew --authority cluster --client app");
    let issued = CertificateInfo::read(&machines.place.path("cluster/app/client.pem")).unwrap();
    assert!(issued[0].not_before > ahead);
    let revoked = machines.ok("certs revoke --client app --authority cluster");
    assert!(revoked.contains(&client_revocation("app", issued[0].not_before)), "{revoked}");
}

#[test]
fn foreign_certificate_counts_only_on_the_etcd_port_and_until_it_is_revoked() {
    if skips_without("curl") {
        return;
    }
    let machines = Machines::with_founders(1, "--admin *");
    let (place, names) = (&machines.place, ["one", "two", "three"]);
    place.ok("init-cluster --founders 127.0.0.1:1 --out other --clients one,two,three");
    let mapping = names.map(|name| {
        let own = format!("cluster/{name}");
        machines.copy(&format!("other/{name}"), &own);
        fs::copy(place.path("cluster/authority.pem"), place.path(&own).join("authority.pem"))
            .unwrap();
        let info = CertificateInfo::read(&place.path(&own).join("client.pem")).unwrap();
        format!("{}=for-{name}", info[0].common_name)
    });
    let mut command = machines.command("a", 0);
    command.env("QUORATE_ETCD_CLIENT_AUTHORITY_FILE", place.path("other/authority.pem"));
    command
        .env("QUORATE_ETCD_CLIENT_NAMES", format!("{mapping:?}"))
        .env("QUORATE_ETCD_TLS_1_2", "true");
    let mut node = Process::spawn(command);
    node.wait_for("is ready");
    machines.ok("kv put a/b k v");
    let old = |client, request| machines.curl(client, 0, &format!("{request} --tls-max 1.2"));
    assert_eq!([old("client", READ), machines.curl("one", 0, READ)], [0, 0]);
    for (name, revoked) in
        names.into_iter().zip(["other/one/client.pem", "--client for-two", "other/authority.pem"])
    {
        assert_eq!(old(name, ETCD_PUT), 200);
        let line = format!(
            "--connect cluster/client/client.toml certs revoke {revoked} --authority cluster"
        );
        // Only the node's settings know this name, so the command cannot rule out a typo.
        let code = i32::from(revoked.starts_with("--client"));
        assert_eq!(machines.place.run_bare(&Vec::from_iter(line.split(' '))).code, code);
        assert_eq!(machines.curl(name, 0, ETCD_PUT), 0);
    }
}

#[test]
fn old_and_new_files_work_during_a_rotation() {
    if skips_without("curl") {
        return;
    }
    let (machines, _node) = one("--admin client,app");
    for old in ["first", "second"] {
        machines.copy("cluster/app", old);
        let old = format!("../{old}");
        machines.place.ok("certs rotate --authority cluster");
        assert_eq!(machines.curl(&old, 0, READ), 200);
        wait_until(|| machines.curl("app", 0, READ) == 200);
        assert_eq!([READ, ETCD_PUT].map(|it| machines.curl(&old, 0, it)), [200; 2]);
        assert_eq!(machines.run(&old, "kv get a/b k").out, "v");
        machines.ok("certs revoke --retired --authority cluster");
        wait_until(|| machines.curl(&old, 0, READ) == 0);
        assert_eq!(machines.curl("app", 0, READ), 200);
    }
}

#[test]
fn empty_node_takes_a_new_secret() {
    let (machines, _node) = one("");
    machines.place.ok(&format!("init-cluster --founders {} --out other", machines.addresses[0]));
    let mut new = machines.command("b", 1);
    new.args(["--secret", "other/node/secret.key"]);
    let mut new = Process::spawn(new);
    new.wait_for("has the secret of cluster");
    machines.copy("cluster/node/secret.key", "other/node/secret.key");
    new.wait_for("is ready");
}

#[test]
fn services_rule_and_hashed_tokens_come_from_init_cluster_and_outlast_a_restore() {
    if skips_without("curl") {
        return;
    }
    let (machines, node) =
        one("--http 7480 --etcd 2379 --admin client --backup saved --transport tcp");
    let token = machines.place.ok("certs new-token client --tokens cluster/node/tokens");
    let read = |file: &str| fs::read_to_string(machines.place.path(file)).unwrap();
    let with = |token: &str| machines.curl("app", 0, &format!("{READ} -u any:{}", token.trim()));
    node.signal(rustix::process::Signal::HUP);
    wait_until(|| with(&token) == 200);
    let tokens = read("cluster/node/tokens");
    assert_eq!(
        (machines.curl("app", 0, READ), with(tokens.rsplit(' ').next().unwrap())),
        (403, 401)
    );

    wait_until(|| {
        Ended::of(machines.line("backup list cluster/node/saved")).out.contains("timeline")
    });
    machines.place.ok("restore cluster/node/saved --driver raft --data-dir cluster/node/data");
    machines.place.ok("certs new-token shop --tokens cluster/node/tokens");
    let (tokens, grow) =
        (read("cluster/node/tokens"), "--from cluster/node/data --founders 127.0.0.1:1 --out next");
    let grown = Ended::of(machines.line(&format!("init-cluster --clients ops {grow}")));
    assert!(
        grown.err.contains("only client keeps its access; these lose theirs: ops, shop"),
        "{grown:?}"
    );
    let secret = read("next/node/secret.key");
    assert!(secret.contains("\nadmin: client\n") && secret.contains(" (needs quorate 0.2)\n"));
    let settings = read("next/node/node.toml");
    assert!(
        [":7480", ":2379", "saved-", "tcp"].iter().all(|it| settings.contains(it)),
        "{settings}"
    );
    assert_eq!(read("next/node/tokens"), tokens);
}

#[test]
fn new_secrets_keep_the_administrators_of_the_old_one_or_their_absence() {
    for line in ["admin: client\n", "admin: ada,bob\n", ""] {
        let place = Machines::with_founders(1, "").place;
        let file = place.path("cluster/node/secret.key");
        let read = || fs::read_to_string(&file).unwrap();
        assert!(read().contains("admin: client\n"));
        fs::write(&file, read().replace("admin: client\n", line)).unwrap();
        for command in ["new-secret", "rotate"] {
            place.ok(&format!("certs {command} --authority cluster"));
            let found =
                read().lines().find(|it| it.starts_with("admin:")).map(|it| format!("{it}\n"));
            assert_eq!(found.unwrap_or_default(), line, "{command}");
        }
    }
}

/// These are the files that `init-cluster --admin client` of 0.1.5 has written.
#[test]
fn administrator_that_the_secret_does_not_name_is_stored_for_nodes_without_the_setting() {
    let machines = Machines::with_founders(1, "--clients client,app");
    let file = machines.place.path("cluster/node/secret.key");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("admin: client\n", "")).unwrap();
    let mut command = machines.command("a", 0);
    command.env("QUORATE_CLUSTER_ADMIN", "client");
    let mut node = Process::spawn(command);
    node.wait_for("is ready");
    assert!(machines.ok("access list").ends_with(": 1 rule\nrule   client  *  admin\n"));
    node.kill();
    let _node = machines.ready("a", 0);
    assert_eq!(machines.run("app", "kv put a/b k v --within 1m").code, 5);
}

#[test]
fn key_in_the_wrong_place_is_not_printed() {
    let machines = Machines::new("");
    for file in ["cluster/node/secret.key", "cluster/client/client.key"] {
        let text = fs::read_to_string(machines.place.path(file)).unwrap();
        let part = text.lines().skip_while(|line| !line.contains("PRIVATE")).nth(2).unwrap();
        for line in ["serve --secret", "serve --config", "status --connect", "certs show"] {
            let mut command = machines.line(line);
            command.arg(&text);
            let ended = Ended::of(command);
            assert!(ended.code == 2 && !ended.err.contains(part), "{line}: {ended:?}");
        }
    }
}
