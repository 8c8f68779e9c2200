//! Each common operator mistake gives one message that names the cause and the remedy.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use quorate::tls::{Authority, CertificateInfo, Subject, Validity};
use quorate::{ClusterId, NodeId};
use rustix::process::Signal;

use crate::common::process::{Cluster, Process, free_addresses};
use crate::common::wait::wait_for_outcome;
use crate::common::{Ended, TestDir};

/// Collects poor messages, so that a failing test reports all of them.
#[derive(Default)]
struct Mistakes {
    made: usize,
    poor: Vec<String>,
}

impl Mistakes {
    /// Checks a command's exit code, and that its message has the cause and the advice.
    fn ended(&mut self, what: &str, ended: &Ended, code: i32, cause: &str, advice: &str) {
        let is_message = |line: &&str| line.starts_with("quorate: ") || line.starts_with("error: ");
        let messages = ended.err.lines().filter(is_message).count();
        let is_one = messages == 1 && is_message(&&*ended.err) && !ended.err.contains(" WARN ");
        let how = format!("code {}, {messages} messages", ended.code);
        self.check(what, &ended.err, is_one && ended.code == code, &how, [cause, advice]);
    }

    /// Checks a line logged by a running node.
    fn logged(&mut self, what: &str, line: &str, cause: &str, advice: &str) {
        self.check(what, line, true, "", [cause, advice]);
    }

    fn check(&mut self, what: &str, logged: &str, is_one: bool, how: &str, words: [&str; 2]) {
        self.made += 1;
        if !is_one || words.iter().any(|words| !logged.contains(words)) {
            self.poor.push(format!("{what} ({how}; {words:?}): {logged}"));
        }
    }

    #[track_caller]
    fn finish(self, at_least: usize) {
        assert!(self.poor.is_empty(), "poor messages:\n{}", self.poor.join("\n"));
        assert!(self.made >= at_least, "only {} mistakes", self.made);
    }
}

fn serve(cluster: &Cluster, node: u64) -> Ended {
    let (code, err) = Process::spawn(cluster.serve_command(node)).end();
    Ended { code, out: String::new(), err: err + "\n" }
}

/// Calls `run` with a cluster file changed, and then restores the file.
fn with<T>(
    cluster: &Cluster,
    file: &str,
    change: impl Fn(&Path, String),
    run: impl FnOnce() -> T,
) -> T {
    let path = cluster.place.path(&format!("cluster/{file}"));
    let old = cluster.place.path(&format!("cluster/{file}.kept"));
    fs::copy(&path, &old).unwrap();
    let mode = fs::metadata(&path).unwrap().permissions();
    change(&path, fs::read_to_string(&path).unwrap());
    let done = run();
    fs::rename(&old, &path).unwrap();
    fs::set_permissions(&path, mode).unwrap();
    done
}

/// Like `with`, replacing `from` with `to` in a text file.
fn replaced<T>(cluster: &Cluster, file: &str, from: &str, to: &str, run: impl FnOnce() -> T) -> T {
    let change = |path: &Path, text: String| {
        assert!(text.contains(from), "{text}");
        fs::write(path, text.replace(from, to)).unwrap();
    };
    with(cluster, file, change, run)
}

/// Calls `run` while a node or client has a TLS certificate with this subject and validity.
fn certified<T>(
    cluster: &Cluster,
    file: &str,
    subject: &Subject,
    validity: Validity,
    run: impl FnOnce() -> T,
) -> T {
    let at = |file: &str| cluster.place.path(&format!("cluster/{file}"));
    let authority = Authority::load(&at("authority.pem"), &at("authority.key")).unwrap();
    let issued = authority.issue(subject, validity).unwrap();
    with(
        cluster,
        &format!("{file}.pem"),
        |path, _| fs::write(path, issued.certificate_pem()).unwrap(),
        || {
            let key = issued.key_pem().expose().to_owned();
            with(cluster, &format!("{file}.key"), |path, _| fs::write(path, &key).unwrap(), run)
        },
    )
}

fn id(cluster: &Cluster) -> ClusterId {
    let file = cluster.place.path("cluster/n1/node.pem");
    CertificateInfo::read(&file).unwrap()[0].subject.as_ref().unwrap().cluster()
}

fn validity(from: i64, to: i64) -> Validity {
    let at = |seconds: i64| {
        let now = SystemTime::now();
        let by = Duration::from_secs(seconds.unsigned_abs());
        if seconds < 0 { now - by } else { now + by }
    };
    let mut validity = Validity::days(1);
    (validity.not_before, validity.not_after) = (at(from), at(to));
    validity
}

#[test]
fn mistakes_in_files_are_reported_at_startup() {
    let mut mistakes = Mistakes::default();
    let cluster = Cluster::new(2, "raft");
    let other = Cluster::new(1, "raft");
    let place = &cluster.place;
    let n1 = Subject::node(id(&cluster), NodeId::new(1));
    let ops = Subject::client(id(&cluster), "client").unwrap();

    let init = |arguments: &[&str]| place.run_bare(&[&["init-cluster"], arguments].concat());
    mistakes.ended(
        "init-cluster into a directory that has something in it",
        &init(&["--nodes", "n1=a:1", "--out", "cluster"]),
        2,
        "cluster is not empty",
        "name another directory with --out",
    );
    mistakes.ended(
        "init-cluster with a number twice",
        &init(&["--nodes", "n1=a:1,n1=b:1", "--out", "c"]),
        2,
        "n1 is listed twice, at a:1 and at b:1",
        "each node needs an id that was never used",
    );
    mistakes.ended(
        "init-cluster with an address without port",
        &init(&["--nodes", "n1=a", "--out", "c"]),
        2,
        "\"a\" is not a valid address: it has no port",
        "write HOST:PORT",
    );
    mistakes.ended(
        "serve without a transport",
        &TestDir::new().run(&["serve"]),
        2,
        "transport.kind is none",
        "`quorate init-cluster` writes",
    );
    let driver = replaced(&cluster, "n1/node.toml", "kind = \"raft\"", "kind = \"paxos\"", || {
        serve(&cluster, 1)
    });
    mistakes.ended(
        "a driver that the program does not have",
        &driver,
        2,
        "unknown driver \"paxos\"",
        "available drivers: local, quorum, raft",
    );
    let timing = "kind = \"raft\"\n[driver.raft]\nelection_timeout = \"500ms\"";
    mistakes.ended(
        "timing that makes no sense",
        &replaced(&cluster, "n1/node.toml", "kind = \"raft\"", timing, || serve(&cluster, 1)),
        2,
        "heartbeat_interval = 200ms",
        "a third of election_timeout = 500ms",
    );
    let peer = replaced(
        &cluster,
        "n1/node.toml",
        &format!("2 = \"{}\"", cluster.addresses[1]),
        "2 = \"127.0.0.1\"",
        || serve(&cluster, 1),
    );
    mistakes.ended("a peer without a port", &peer, 2, "127.0.0.1", "host:port");

    let chmod = |path: &Path, _: String| {
        fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap()
    };
    let readable = with(&cluster, "n1/node.key", chmod, || serve(&cluster, 1));
    mistakes.ended(
        "a key that others may read",
        &readable,
        2,
        "node.key: other users can access the key (mode 0644)",
        "chmod 600",
    );
    let missing = with(
        &cluster,
        "n1/node.key",
        |path, _| fs::remove_file(path).unwrap(),
        || serve(&cluster, 1),
    );
    mistakes.ended("a key that is missing", &missing, 2, "node.key: No such file", "certs renew");
    let expired =
        certified(&cluster, "n1/node", &n1, validity(-7200, -3600), || serve(&cluster, 1));
    mistakes.ended(
        "a certificate that has expired",
        &expired,
        2,
        "n1's certificate expired 36",
        "certs renew",
    );
    let early = certified(&cluster, "n1/node", &n1, validity(3600, 7200), || serve(&cluster, 1));
    mistakes.ended(
        "a clock that is an hour behind",
        &early,
        2,
        "n1's certificate is not valid before",
        "compare the clocks",
    );
    let authority = fs::read(other.place.path("cluster/authority.pem")).unwrap();
    let foreign = with(
        &cluster,
        "n1/authority.pem",
        |path, _| fs::write(path, &authority).unwrap(),
        || serve(&cluster, 1),
    );
    mistakes.ended(
        "the authority of another cluster",
        &foreign,
        2,
        "n1's certificate is signed by another CA",
        "issue it from this cluster's authority",
    );
    let client = certified(&cluster, "n1/node", &ops, Validity::days(1), || serve(&cluster, 1));
    mistakes.ended(
        "a client's certificate for a node",
        &client,
        2,
        "belongs to quorate://",
        "give each node its own",
    );
    let two = certified(
        &cluster,
        "n1/node",
        &Subject::node(id(&cluster), NodeId::new(2)),
        Validity::days(1),
        || serve(&cluster, 1),
    );
    mistakes.ended(
        "the certificate of another node",
        &two,
        2,
        "this node is n1",
        "give each node its own",
    );

    let ask = || cluster.run(&["status"]);
    let unknown = replaced(&cluster, "client/client.toml", "key_file  ", "keyfile  ", ask);
    mistakes.ended(
        "an unknown key in client.toml",
        &unknown,
        2,
        "client.toml:",
        "unknown field `keyfile`, expected one of",
    );
    let nobody = with(
        &cluster,
        "client/client.toml",
        |path, text| {
            let (head, _) = text.split_once("[client.nodes]").unwrap();
            fs::write(path, head).unwrap();
        },
        ask,
    );
    mistakes.ended(
        "a client.toml without nodes",
        &nobody,
        2,
        "[client.nodes] is empty",
        "add a node, as in `1 =",
    );
    let both = cluster.run(&["kv", "get", "a/b", "k", "--data-dir", "data"]);
    mistakes.ended(
        "--connect and --data-dir",
        &both,
        2,
        "--data-dir cannot be used with --connect",
        "omit one of them",
    );
    for (what, command) in [
        ("--connect and verify", &["verify"][..]),
        ("--connect and audit", &["audit", "client/client.toml"]),
    ] {
        let here = cluster.run(command);
        mistakes.ended(what, &here, 2, "a node on this machine", "omit --connect");
    }
    let portless =
        replaced(&cluster, "client/client.toml", &cluster.addresses[0], "127.0.0.1", ask);
    mistakes.ended("a node without a port in client.toml", &portless, 2, "127.0.0.1", "host:port");
    let node = certified(&cluster, "client/client", &n1, Validity::days(1), ask);
    mistakes.ended(
        "a node's certificate for a client",
        &node,
        2,
        "the certificate belongs to node n1",
        "a client needs a client certificate",
    );
    let late = certified(&cluster, "client/client", &ops, validity(-7200, -3600), ask);
    mistakes.ended(
        "a client's certificate that has expired",
        &late,
        2,
        "expired 36",
        "certs renew",
    );
    // On a slow machine, the command may end before its first attempt to connect does.
    let alone = cluster.run_until(&["status"], |alone| alone.err.contains(&cluster.addresses[0]));
    mistakes.ended(
        "a cluster that does not run",
        &alone,
        4,
        "no node answered within ",
        &cluster.addresses[0],
    );
    assert!(alone.err.contains("the transport \"tcp\""), "{}", alone.err);
    mistakes.finish(20);
}

/// Copies a directory recursively.
fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let to = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &to);
        } else {
            fs::copy(path, to).unwrap();
        }
    }
}

#[test]
fn mistakes_with_nodes_and_directories_are_reported() {
    let mut mistakes = Mistakes::default();
    let other = Cluster::new(1, "raft");
    other.serve_all()[0].kill();
    let cluster = Cluster::new(3, "raft").with_patient_client();
    let mut nodes = cluster.serve_all();
    cluster.ok(&["kv", "put", "acme/cfg", "k", "v"]);
    cluster.ok(&["member", "transfer", "n1"]);

    let again =
        |from: &str, to: &str| replaced(&cluster, "n1/node.toml", from, to, || serve(&cluster, 1));
    let listen = format!("listen           = \"{}\"", cluster.addresses[0]);
    let twice = again(&listen, "listen = \"127.0.0.1:0\"");
    mistakes.ended(
        "a directory that a node has",
        &twice,
        3,
        "the data directory is in use",
        "stop the node that holds its LOCK",
    );
    let port = again("\"data\"", "\"data2\"");
    mistakes.ended(
        "a port that is taken",
        &port,
        2,
        &format!("cannot listen on {}", cluster.addresses[0]),
        "transport.quic.listen",
    );
    let mut kv = cluster.place.bare();
    kv.args(["kv", "get", "acme/cfg", "k", "--config"]).arg(cluster.node_toml(1));
    mistakes.ended(
        "a command on the configuration of a node that runs",
        &Ended::of(kv),
        2,
        "in use",
        "use `--connect`",
    );
    let mut kv = cluster.place.bare();
    kv.args(["kv", "get", "acme/cfg", "k", "--data-dir", "cluster/n1/data"]);
    mistakes.ended(
        "a command on the directory of a node that runs",
        &Ended::of(kv),
        3,
        "in use",
        "use `--connect` if that node serves",
    );
    let same = cluster.run(&["member", "add", "n2=127.0.0.1:1"]);
    mistakes.ended(
        "a number that a member has",
        &same,
        2,
        &format!("n2 is already a member, at {}", cluster.addresses[1]),
        "give the new node an id that was never used",
    );
    fs::copy(cluster.client_toml(), other.place.path("cluster/client/wrong.toml")).unwrap();
    let wrong = other.place.path("cluster/client/wrong.toml");
    let ask = |within: &str| Ended::of(other.command_of(&wrong, &["status", "--within", within]));
    let wrong = wait_for_outcome(ask, |ended| ended.err.contains("another CA"));
    mistakes.ended(
        "the client of another cluster",
        &wrong,
        4,
        "signed by another CA",
        "issue it from this cluster's authority",
    );

    // A copy of n2's directory, on another machine.
    nodes[1].signal(Signal::STOP);
    copy(&cluster.place.path("cluster/n2/data"), &cluster.place.path("cluster/n2/copy"));
    nodes[1].signal(Signal::CONT);
    let text = fs::read_to_string(cluster.node_toml(2)).unwrap();
    let text = text.replace(&cluster.addresses[1], &free_addresses(1)[0]);
    let text = text.replace("\"data\"", "\"copy\"");
    let mut command = cluster.place.bare();
    command.arg("serve").arg("--config").arg(cluster.place.write("cluster/n2/copy.toml", text));
    let mut second = Process::spawn(command);
    let line = second.wait_for("has the problem node_runs_twice");
    mistakes.logged(
        "two nodes with one number",
        &line,
        "has seen another process of n2 run",
        "Stop the process that waits",
    );
    second.kill();
    nodes[1].kill();
    nodes[1] = cluster.serve(2);
    nodes[1].wait_for("is ready");

    // Try to remove one of three voters while another one is down.
    nodes[2].kill();
    // The lag may appear between the name and the words.
    let is_missed =
        |part: &str| part.trim().starts_with("n3") && part.contains("has not responded");
    cluster.run_until(&["status"], |status| status.out.split([';', '\n']).any(is_missed));
    // An election may interrupt the request.
    let is_answered = |ended: &Ended| ended.code != 4 || ended.err.contains("would leave");
    let last = cluster.run_until(&["member", "remove", "n2"], is_answered);
    mistakes.ended(
        "the removal of the last majority",
        &last,
        4,
        "removing n2 would leave 2 voters, with only 1 of the required 2 reachable",
        "start n3 first, or use `quorate member replace` for a lost node",
    );
    // Even an idle leader notices that it has lost its majority.
    nodes[1].kill();
    let reason =
        "leaderless: no leader is known: 2 of 3 voters are needed; no contact with n2 and n3";
    // It names the address once an attempt to connect has timed out.
    let silence = format!("n2 at {} does not answer", cluster.addresses[1]);
    let has_both = |status: &Ended| status.out.contains(reason) && status.out.contains(&silence);
    let alone = cluster.run_until(&["status"], has_both).out;
    mistakes.logged("a majority that is away", &alone, reason, &silence);

    nodes[1] = cluster.serve(2);
    nodes[1].wait_for("is ready");
    cluster.ok(&["member", "remove", "n3"]);
    nodes[2] = cluster.serve(3);
    // The other nodes report the removal to n3 for ten seconds, and then refuse its connections.
    let told =
        [["was removed", "empty its data"], ["n3 is not a peer of", "add it to the members"]];
    let find =
        |line: &String| Some((line.clone(), told.into_iter().find(|it| line.contains(it[0]))?));
    let (line, [cause, advice]) = nodes[2].first("the removal", find);
    mistakes.logged("a node that was removed starts again", &line, cause, advice);

    // Mistakes with the directories of stopped nodes.
    nodes.iter_mut().for_each(Process::kill);
    let foreign = format!("{:?}", other.place.path("cluster/n1/data"));
    mistakes.ended(
        "the directory of another cluster",
        &again("\"data\"", &foreign),
        3,
        "belongs to cluster",
        "check the path",
    );
    mistakes.ended(
        "the directory of another node",
        &again("\"data\"", "\"../n2/data\""),
        3,
        "belongs to node 2, not 1",
        "check the path",
    );
    mistakes.ended(
        "another number of groups",
        &again("groups = 1", "groups = 4"),
        3,
        "has 1 groups, but the configuration says 4",
        "configure groups = 1",
    );
    mistakes.ended(
        "another driver without a switch",
        &again("kind = \"raft\"", "kind = \"local\""),
        3,
        "was written by driver `raft`",
        "quorate driver switch --to local",
    );
    let newer = |path: &Path, text: String| {
        let (text, _) = text.rsplit_once("crc = ").unwrap();
        let text = text.replace("format = 1\n", "format = 9\n");
        let crc = crc32fast::hash(text.as_bytes());
        fs::write(path, format!("{text}crc = {crc:08x}\n")).unwrap();
    };
    let newer = with(&cluster, "n1/data/MANIFEST", newer, || serve(&cluster, 1));
    mistakes.ended(
        "a directory of a newer program",
        &newer,
        3,
        "has format 9, but this program supports up to format",
        "start it with the version that wrote it",
    );
    mistakes.finish(10);
}
