//! Runs the `sh` blocks of the README and of the operator's pages on loopback.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use quorate::{Health, Status};
use rustix::process::Signal;

use self::Step::{Block, Dev, Gateway, Members, Row, Shell, Voters};
use crate::common::installed::skips_without;
use crate::common::process::{Process, free_addresses, through};
use crate::common::writer::Observer;
use crate::common::{TestDir, UNICODE};

const PAGES: [&str; 10] = [
    include_str!("../../../README.md"),
    include_str!("../../../docs/deploy.md"),
    include_str!("../../../docs/membership.md"),
    include_str!("../../../docs/certificates.md"),
    include_str!("../../../docs/monitoring.md"),
    include_str!("../../../docs/consortium.md"),
    include_str!("../../../docs/backup.md"),
    include_str!("../../../docs/http.md"),
    include_str!("../../../docs/access.md"),
    include_str!("../../../docs/etcd.md"),
];
/// The blocks under these headings install software, or need programs or data without a stand-in.
const NOT_RUN: [&str; 12] = [
    "Install the program",
    "Container image",
    "Compose",
    "Kubernetes",
    "Prometheus and Grafana",
    "Trace a frame",
    "OpenTelemetry",
    "Audit",
    "Prove a single write",
    "Copy and cut over",
    "From a snapshot file",
    "The way back",
];
const STAND_INS: &str = include_str!("runbooks.sh");
const HOSTS: usize = 5;
/// The further ports of the manual, each with the file that has its stand-in.
const PORTS: [(&str, &str); 3] = [
    ("10.0.0.1:7480", "host1/http"),
    ("10.0.0.1:2379", "host1/etcd"),
    ("127.0.0.1:2379", "gateway"),
];
const CLIENT: &str = "cluster/client/client.toml";
const DEV_CLIENT: &str = "quorate-dev/client/client.toml";

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Runs a block, named by its heading and its index under that heading.
    Block(&'static str, usize),
    /// Starts a block with `quorate dev` in a second terminal, and waits for its cluster.
    Dev(&'static str, usize),
    /// The same with `quorate etcd-gateway`.
    Gateway(&'static str, usize),
    /// Runs the script for the task in `consortium.md` whose heading begins with these words.
    Row(&'static str),
    /// Runs a check, or a step that the manual describes in prose.
    Shell(&'static str),
    /// Lists these nodes in the client's file, and waits until they are the members, and ready.
    Members(&'static [u64]),
    /// Waits until a cluster with a secret has this many voters, all ready, and no learner.
    Voters(usize),
}

impl Step {
    fn needs_curl(&self) -> bool {
        // The stand-in for etcdctl calls curl.
        let calls_curl = |script: &str| script.contains("curl ") || script.contains("etcdctl ");
        match *self {
            Block(heading, index) => calls_curl(blocks()[&(heading, index)]),
            Shell(script) => calls_curl(script),
            Gateway(..) => true,
            Dev(..) | Row(_) | Members(_) | Voters(_) => false,
        }
    }
}

const ON_FIRST_MACHINE: Step = Shell("ln -s host1/state state");
const WRITE: Step = Shell("quorate kv put app/greeting hello world");
const READ: Step = Shell(r#"test "$(quorate kv get app/greeting hello)" = world"#);

/// Declares a test for each scenario, so that only a scenario that runs counts as coverage.
macro_rules! scenarios {
    ($($name:ident: $steps:expr,)*) => {
        const SCENARIOS: &[&[Step]] = &[$(&$steps),*];
        $(#[test]
        fn $name() {
            if $steps.iter().any(Step::needs_curl) && skips_without("curl") {
                return;
            }
            Workstation::new().follow(&$steps);
        })*
    };
}

scenarios! {
    quick_start_works: [
        Block("Quick start", 0),
        Dev("The server", 0),
        Block("The server", 1),
    ],
    http_of_a_development_cluster_answers: [
        Dev("Try it", 0),
        Shell("curl $(dev_port 'n1 serves http[^0-9]*')/v1/status"),
    ],
    etcd_api_of_a_development_cluster_answers: [
        Dev("Try it", 1),
        Block("Try it", 2),
    ],
    clients_get_rights_and_limits_over_https_and_the_etcd_api: [
        Block("Set up a cluster", 0),
        Block("Authentication", 0),
        Block("Authentication", 1),
        Block("Turn it on", 0),
        Block("Limits", 0),
        Block("Serve it", 0),
        Block("Principals and tenants", 0),
    ],
    principals_sign_their_writes_and_use_a_gateway: [
        Shell("quorate init-cluster --driver quorum --signed-frames --nodes n1=10.0.0.1:7410 --out cluster"),
        Shell("scp -r cluster/n1 root@10.0.0.1:/var/lib/quorate/"),
        Shell("ssh root@10.0.0.1 systemctl start quorate@n1"),
        Shell("export QUORATE_CONNECT=cluster/client/client.toml"),
        Shell("until quorate status; do sleep 1; done"),
        Block("Driver `quorum`", 0),
        Shell("quorate certs renew --authority cluster --client shop"),
        Shell("quorate access key shop $(quorate access keygen cluster/shop/signing.key)"),
        Shell(r#"sed -i.bak 's|^.client.$|&\
                 signing_key_file="signing.key"|' cluster/shop/client.toml"#),
        Block("Principals and tenants", 0),
        Gateway("Driver `quorum`", 1),
        Shell("etcdctl --endpoints 127.0.0.1:2379 put colour green"),
    ],
    nodes_are_added_replaced_and_removed_by_hand: [
        Block("Set up nodes", 0),
        WRITE,
        Block("Renew a node's certificate", 0),
        Block("Add a node by hand", 0),
        Members(&[1, 2, 3, 4]),
        Shell("ssh root@10.0.0.2 systemctl stop quorate@n2"),
        Block("Replace a node by hand", 0),
        Members(&[1, 3, 4, 5]),
        // The hardest case: the leader joined after the configuration of n3 was written.
        Shell("until quorate member transfer n4; do sleep 1; done"),
        Block("Replace a node by hand", 1),
        Members(&[1, 3, 4, 5]),
        READ,
    ],
    cluster_is_maintained_and_recovers_from_lost_quorum: [
        Block("Set up a cluster", 0),
        WRITE,
        Block("Check a cluster", 0),
        Block("Renew a client's certificate", 0),
        Block("Create a token", 0),
        Block("Revoke a client", 0),
        Block("Replace the authority", 0),
        Block("Make a backup", 0),
        Block("Copy a stopped node", 0),
        Voters(3),
        Block("Lost quorum", 0),
        Voters(1),
        Block("Add a node", 0),
        Voters(2),
        READ,
    ],
    single_node_grows_into_a_cluster: [
        ON_FIRST_MACHINE,
        Block("Grow from one node", 0),
        Shell("export QUORATE_CONNECT=cluster/client/client.toml"),
        Voters(3),
        READ,
    ],
    node_with_an_emptied_disk_replaces_its_member: [
        Block("Set up a cluster", 0),
        WRITE,
        Block("Replace a node", 0),
        Shell("until quorate member list > list && ! grep '^n2 ' list; do sleep 1; done"),
        Voters(3),
        READ,
    ],
    node_is_removed_and_stays_out: [
        Block("Set up a cluster", 0),
        Block("Remove a node", 0),
        Shell("ssh root@10.0.0.3 systemctl start quorate@node"),
        Block("Add a node", 0),
        Voters(3),
        Shell("if quorate member list | grep '^n3 '; then false; fi"),
    ],
    cluster_that_grew_by_hand_turns_on_a_secret: [
        Block("Grow a single node", 0),
        Block("Grow a single node", 1),
        Members(&[1, 2, 3]),
        Block("Turn on a secret", 0),
        Block("Add a node", 0),
        Shell("until [ $(quorate member list | grep -cE 'voter|leader') = 4 ]; do sleep 1; done"),
        READ,
    ],
    backup_is_restored_to_a_new_cluster: [
        WRITE,
        Shell("quorate backup /backup/shop"),
        Shell("quorate init-cluster --founders 10.0.0.1:7410 --out cluster"),
        ON_FIRST_MACHINE,
        Block("Restore", 0),
        Block("Restore", 1),
        Voters(3),
        READ,
        Shell("for n in 2 3; do ssh root@10.0.0.$n systemctl stop quorate@node; done"),
        Shell("if quorate backup /backup/survivor --within 3s; then false; fi"),
        Shell("quorate backup /backup/survivor --local"),
    ],
    organisations_with_their_own_keys_found_and_change_a_cluster: [
        Block("Create the cluster", 0),
        Block("Create the cluster", 1),
        Shell("quorate --connect host1/state/n1/client/client.toml kv put a/b k v || test $? = 5"),
        WRITE,
        // No client approves but the operator of a node, whatever its name.
        Shell("quorate certs renew --authority cluster --client operator@n1"),
        Shell("quorate --connect cluster/op*/client.toml member remove n4 || test $? = 5"),
        // Revocations of validators and of the authority wait for the operators.
        Shell("cp host3/state/n3/node.pem 3.pem; cp host2/state/n2/node.pem 2.pem"),
        Shell("for it in 2 3 cluster/authority; do quorate certs revoke $it.pem --force \
               && false || test $? = 1; done"),
        Shell("ssh root@10.0.0.1 systemctl restart quorate@n1"),
        Members(&[1, 2, 3, 4]),
        // The revocation of a client does not wait for the operators.
        Shell("quorate certs revoke host2/state/n2/client/client.pem"),
        Shell("quorate --connect host2/state/n2/client/client.toml status --within 2s 2>&1 \
               | grep revoked"),
        Block("Add and remove a validator", 0),
        Members(&[1, 2, 3, 4, 5]),
        Block("Add and remove a validator", 1),
        Members(&[1, 2, 3, 5]),
        READ,
        Shell("if grep -lE 'PRIVATE|secret' *.card cluster/*.bundle; then false; fi"),
        Shell(r#"id=$(quorate certs show 3.pem | sed -n 's|^key id *||p')
                 sed -i.bak "s|^operators.*|&\\
                 approved_revocations=['$id']|" host1/state/n1/node.toml"#),
        Shell("ssh root@10.0.0.1 systemctl restart quorate@n1"),
        Shell("until grep \"n3's certificate is revoked\" host1/journal; do sleep 1; done"),
    ],
    consortium_with_rules_renews_rotates_and_is_restored: [
        Block("Create the cluster", 0),
        Block("Create the cluster", 1),
        Block("The first rules", 0),
        Shell("quorate --connect host2/state/n2/client/client.toml kv put app/greeting hello world"),
        Row("add a client"),
        Row("renew the TLS certificates"),
        Row("replace the authority"),
        Row("continue after a"),
        READ,
    ],
    validators_return_to_a_consortium_with_groups: [
        Block("Create the cluster", 0),
        Row("use several groups"),
        WRITE,
        Row("return with the old keys"),
        Members(&[1, 2, 3, 4]),
        Row("return with new keys"),
        Members(&[1, 2, 3, 4]),
        READ,
    ],
    validators_and_their_keys_change: [
        Block("Set up validators", 0),
        WRITE,
        Block("Change validators", 0),
        Members(&[2, 3, 4, 5]),
        Block("Change a validator's key", 0),
        Members(&[2, 3, 4, 5]),
        READ,
        Shell("quorate backup /backup/shop; unset QUORATE_CONNECT; quorate restore /backup/shop"),
        READ,
    ],
}

#[test]
fn every_block_belongs_to_a_scenario() {
    let covered = SCENARIOS.iter().copied().flatten().filter_map(|step| match *step {
        Block(heading, index) | Dev(heading, index) | Gateway(heading, index) => {
            Some((heading, index))
        }
        Row(_) | Shell(_) | Members(_) | Voters(_) => None,
    });
    assert_eq!(covered.collect::<BTreeSet<_>>(), blocks().into_keys().collect());
}

#[test]
fn every_task_of_the_consortium_belongs_to_a_scenario() {
    let (_, rest) = PAGES.iter().find_map(|it| it.split_once("\n## Other tasks\n")).unwrap();
    let (tasks, _) = rest.split_once("\n## ").unwrap();
    for task in tasks.lines().filter_map(|it| it.strip_prefix("### ")).map(str::to_lowercase) {
        let is_task = |name: &str| task.starts_with(&name.to_lowercase());
        let mut steps = SCENARIOS.iter().copied().flatten();
        assert!(steps.any(|step| matches!(step, Row(name) if is_task(name))), "{task}");
    }
}

#[test]
fn unmapped_addresses_and_paths_are_detected() {
    for script in ["n6=10.0.0.6:7410", "n1=db.example:7410", "ls host1:/srv", "ls ~", "ls a/../.."]
    {
        assert!(foreign_word(script).is_some(), "{script}");
    }
}

/// Returns the `sh` blocks of the pages by heading and index.
fn blocks() -> BTreeMap<(&'static str, usize), &'static str> {
    let mut blocks = BTreeMap::new();
    for page in PAGES {
        let mut heading = "";
        let mut parts = page.split("```");
        while let (Some(prose), Some(code)) = (parts.next(), parts.next()) {
            if let Some(line) = prose.lines().rfind(|line| line.starts_with('#')) {
                heading = line.trim_start_matches(['#', ' ']);
            }
            if let Some(script) = code.strip_prefix("sh\n")
                && !NOT_RUN.contains(&heading)
            {
                let index = blocks.keys().filter(|(other, _)| *other == heading).count();
                blocks.insert((heading, index), script);
            }
        }
    }
    blocks
}

fn script_of_row(name: &str) -> String {
    let all =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/runbooks_rows.sh"))
            .unwrap();
    let mut parts = all.split("\n## ");
    parts.next().unwrap().to_owned() + parts.find_map(|it| it.strip_prefix(name)).unwrap()
}

/// Finds an address other than loopback, or a path outside the working directory.
fn foreign_word(script: &str) -> Option<&str> {
    script.split(|it: char| it.is_whitespace() || "\"'=,;@<>".contains(it)).find(|word| {
        let (host, rest) = word.split_once(':').unwrap_or((word, ""));
        let is_address = host.starts_with("10.")
            || host.parse::<Ipv4Addr>().is_ok()
            || rest.parse::<u16>().is_ok();
        let is_outside = |path: &str| path.starts_with(['/', '~']) || path.contains("..");
        (is_address && host != "127.0.0.1") || is_outside(host) || is_outside(rest)
    })
}

/// The operator's directory, with a subdirectory for each machine.
struct Workstation {
    place: TestDir,
    addresses: Vec<String>,
    /// Leads the process group of all scripts and nodes. Kills the group when its input closes,
    /// which also happens if the test process is killed.
    reaper: Child,
}

impl Workstation {
    fn new() -> Self {
        let (place, addresses) = (TestDir::new(), free_addresses(HOSTS));
        for (host, address) in (1..).zip(&addresses) {
            for directory in ["state", "backups"] {
                fs::create_dir_all(place.path(&format!("host{host}/{directory}"))).unwrap();
            }
            place.write(&format!("host{host}/address"), address);
        }
        for ((_, file), address) in PORTS.iter().zip(free_addresses(PORTS.len())) {
            place.write(file, address);
        }
        // The ASCII range is enough; the tests of `import` use the whole file.
        let unicode = fs::read_to_string(UNICODE).unwrap();
        let ascii: String = unicode.split_inclusive('\n').take(128).collect();
        fs::create_dir_all(place.path("examples/data")).unwrap();
        place.write("examples/data/unicode.ndjson", ascii);

        let mut reaper = Command::new("sh");
        reaper.args(["-c", "read -r _; kill -s KILL -- -$$"]).stdin(Stdio::piped());
        let reaper = reaper.process_group(0).spawn().unwrap();
        Self { place, addresses, reaper }
    }

    fn follow(&self, steps: &[Step]) {
        let blocks = blocks();
        let mut dev = None;
        for step in steps {
            println!("{step:?}");
            match *step {
                Block(heading, index) => self.run(blocks[&(heading, index)]),
                Dev(heading, index) => dev = Some(self.start_dev(blocks[&(heading, index)])),
                Gateway(heading, index) => {
                    dev = Some(self.start_gateway(blocks[&(heading, index)]))
                }
                Row(name) => self.run(&script_of_row(name)),
                Shell(script) => self.run(script),
                Members(members) => self.await_members(members),
                Voters(count) => Observer::new(&self.place.path(CLIENT)).voters(count),
            }
        }
        if let Some(dev) = dev {
            dev.signal(Signal::INT);
            assert_succeeds(dev);
        }
    }

    fn run(&self, script: &str) {
        assert_succeeds(self.spawn(script));
    }

    /// `quorate dev` chooses free ports itself. It replaces its shell in order to receive signals.
    fn start_dev(&self, script: &str) -> Process {
        let script = script.replace(" --base-port 7410", "");
        let dev = self.spawn(&script.replace("quorate dev", r#"exec 2>dev.log "$BINARY" dev"#));
        self.run(&format!("until quorate --connect {DEV_CLIENT} status; do sleep 1; done"));
        dev
    }

    fn start_gateway(&self, script: &str) -> Process {
        let gateway = self.spawn(&script.replacen("quorate", r#"exec "$BINARY" --within 2m"#, 1));
        self.run("curl 127.0.0.1:2379/version");
        gateway
    }

    fn spawn(&self, script: &str) -> Process {
        let mut shell = Command::new("sh");
        // `through` appends the path of the binary, which becomes `$0`.
        shell.arg("-c").arg(format!("BINARY=$0\n{STAND_INS}{}", self.localize(script)));
        let mut shell = through(shell, &self.place.bare());
        shell.env("QUORATE_LOG_SEGMENT_BYTES", (8 << 20).to_string());
        shell.process_group(self.reaper.id().try_into().unwrap());
        Process::spawn(shell)
    }

    /// Maps addresses to loopback, and paths into the directory of their machine.
    fn localize(&self, script: &str) -> String {
        let mut script = script
            .replace("root@10.0.0.", "host")
            .replace("/var/lib/quorate/", "state/")
            .replace("/backup/", "backups/")
            .replace("|| echo", "|| alert");
        for (host, address) in (1..).zip(&self.addresses) {
            script = script.replace(&format!("10.0.0.{host}:7410"), address);
        }
        for (port, file) in PORTS {
            script = script.replace(port, &format!("$(cat {file})"));
        }
        // Any node of `quorate dev` will do.
        for port in ["127.0.0.1:7510", "127.0.0.1:7512"] {
            script = script.replace(port, "$(dev_port 'etcdctl --endpoints ')");
        }
        // A path that follows an address is not one of this machine.
        let words = script.replace("//$(", "$(");
        assert_eq!(foreign_word(&words), None, "unmapped address or path in:\n{script}");
        script
    }

    fn await_members(&self, members: &[u64]) {
        let config = fs::read_to_string(self.place.path(CLIENT)).unwrap();
        let (head, _) = config.split_once("[client.nodes]\n").unwrap();
        let line = |&node: &u64| format!("{node} = \"{}\"\n", self.addresses[node as usize - 1]);
        let nodes: String = members.iter().map(line).collect();
        let config = self.place.write(CLIENT, format!("{head}[client.nodes]\n{nodes}"));
        let agrees = |status: &Status| {
            let voters: BTreeSet<_> =
                status.groups[0].members.iter().map(|it| it.number()).collect();
            status.health == Health::Ready && voters.iter().eq(members)
        };
        let observer = Observer::new(&config);
        observer.whole(members.len());
        observer.wait_for("the expected members", |statuses| {
            (statuses.len() == members.len() && statuses.iter().all(agrees)).then_some(())
        });
    }
}

impl Drop for Workstation {
    fn drop(&mut self) {
        // Closes the reaper's input first.
        let _ = self.reaper.wait();
        // The test harness shows this output only after a failure.
        println!("{}", fs::read_to_string(self.place.path("dev.log")).unwrap_or_default());
        for host in 1..=HOSTS {
            if let Ok(log) = fs::read_to_string(self.place.path(&format!("host{host}/journal"))) {
                println!("log of host{host}:\n{log}");
            }
        }
    }
}

fn assert_succeeds(script: Process) {
    let (code, trace) = script.end();
    assert_eq!(code, 0, "{trace}");
}
