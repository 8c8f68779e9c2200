//! Random operations on a cluster with a secret: lost disks, new addresses, restore drills and
//! revocations.
//!
//! A revoked client and one without rights keep trying each port of the node that started last.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::Duration;

use fastrand::Rng;

use super::trace;
use crate::common::Ended;
use crate::common::machines::{Machines, SITES};
use crate::common::process::Process;
use crate::common::wait::wait_until;

const ROUNDS: usize = 3;

/// The pause between two attempts of an intruder at one port.
const PACE: Duration = Duration::from_millis(400);

/// The requests of the intruders. The last goes to the native port.
const ATTEMPTS: [&str; 4] = [
    "/v1/ns/a/b/kv/0?consistency=local",
    "/v1/ns/a/b/kv/intruder -X PUT -d v",
    r#"/v3/kv/put -d {"key":"YQ=="}"#,
    "kv put a/b intruder v --within 3s",
];

#[derive(Clone, Copy, Debug)]
enum Operation {
    LoseDisk,
    LoseMachine,
    Move,
    Drill,
    RevokeWhileDown,
}

struct Member {
    process: Process,
    disk: String,
    site: usize,
}

/// What the intruders aim at, and with which revoked certificate.
#[derive(Default)]
struct Target {
    site: AtomicUsize,
    /// Whether the node is starting. At other times, most attempts are left out to save CPU time.
    is_starting: AtomicBool,
    revoked: Mutex<Vec<String>>,
}

struct Run<'a> {
    rng: Rng,
    machines: &'a Machines,
    target: &'a Target,
    members: Vec<Member>,
    unused_sites: std::ops::Range<usize>,
    written: usize,
}

pub(super) fn run_seed(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let (founders, transport) = (rng.choice([1, 3]).unwrap(), rng.choice(["quic", "tcp"]).unwrap());
    trace(format_args!("{founders} founders over {transport}"));
    let machines = &Machines::with_founders(
        founders,
        &format!("--transport {transport} --clients client,rightless"),
    );
    let target = &Target::default();
    let mut run =
        Run { rng, machines, target, members: Vec::new(), unused_sites: 3..SITES, written: 0 };
    run.members = (0..3).map(|site| run.start(format!("disk{site}"), site)).collect();
    run.members.iter_mut().for_each(|it| drop(it.process.wait_for("is ready")));
    machines.ok("access grant client * admin");
    machines.ok("access grant app * read,write");
    run.write();
    let revoked = run.revoke("revoked");
    run.await_refusal(revoked);
    thread::scope(|scope| {
        // Dropping these ends the intruders, also after a panic.
        let _running = ATTEMPTS.map(|attempt| {
            let (running, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                while ended.recv_timeout(PACE) == Err(mpsc::RecvTimeoutError::Timeout) {
                    if target.is_starting.load(SeqCst) || fastrand::u8(..8) == 0 {
                        intrude(machines, target, attempt);
                    }
                }
            });
            running
        });
        (0..ROUNDS).for_each(|round| run.round(&format!("round{round}")));
    });
}

fn intrude(machines: &Machines, target: &Target, attempt: &str) {
    let revoked =
        fastrand::choice(target.revoked.lock().unwrap().clone()).filter(|_| fastrand::bool());
    let (client, site) = (revoked.unwrap_or_else(|| "rightless".into()), target.site.load(SeqCst));
    let is_served = if attempt.starts_with('/') {
        [200, 201, 404].contains(&machines.curl(&client, site, attempt))
    } else {
        let address = &machines.addresses[site];
        Ended::of(
            machines.line(&format!("--connect {address} --credential cluster/{client} {attempt}")),
        )
        .code
            == 0
    };
    assert!(!is_served, "site {site} has served the client {client}: {attempt}");
}

impl Run<'_> {
    fn round(&mut self, name: &str) {
        use Operation::*;
        let operation = self
            .rng
            .choice([LoseDisk, LoseDisk, LoseMachine, Move, Drill, RevokeWhileDown])
            .unwrap();
        // New nodes and clients need a member at some founder's address.
        let at = self.rng.usize(usize::from(matches!(operation, LoseMachine | Move))..3);
        let Member { mut process, disk, site } = self.members.remove(at);
        trace(format_args!("{operation:?} of {disk} at site {site}"));
        process.kill();
        let elsewhere = self.unused_sites.next().unwrap();
        let revoked = (matches!(operation, RevokeWhileDown) && at > 0).then(|| self.revoke(name));
        if matches!(operation, Drill) {
            self.machines.copy(&disk, name);
        }
        let mut member = match operation {
            LoseDisk => self.start(name.into(), site),
            LoseMachine => self.start(name.into(), elsewhere),
            Move => self.start(disk, elsewhere),
            Drill | RevokeWhileDown => self.start(disk, site),
        };
        if let Some(revoked) = &revoked {
            member.process.wait_for("serves https");
            assert!(![200, 201].contains(&self.machines.curl(revoked, site, ATTEMPTS[1])));
        }
        // The next round follows at once, as under a disruption budget.
        let id = member.process.wait_for("is ready").split(' ').nth(1).unwrap().to_owned();
        self.target.is_starting.store(false, SeqCst);
        self.members.insert(at, member);
        revoked.into_iter().for_each(|it| self.await_refusal(it));
        if matches!(operation, Drill) {
            self.drill(name, &id, elsewhere);
        }
        self.write();
        assert_eq!(
            self.machines.ok("kv list a/b --within 60s").lines().count(),
            self.written,
            "writes are lost or forged"
        );
        wait_until(|| self.machines.run("client", "member list").out.lines().count() == 3);
    }

    fn start(&self, disk: String, site: usize) -> Member {
        let mut command = self.machines.command(&disk, site);
        command.args(["--threads", "1"]).env("QUORATE_CLUSTER_REPLACE_AFTER", "5s");
        self.target.site.store(site, SeqCst);
        self.target.is_starting.store(true, SeqCst);
        Member { process: Process::spawn(command), disk, site }
    }

    /// Each write has a new client, which must find the right cluster.
    fn write(&mut self) {
        self.machines.ok(&format!("kv put a/b {} v --within 60s", self.written));
        self.written += 1;
    }

    /// Revokes a new certificate of `app`, which stays in the directory `name`.
    fn revoke(&self, name: &str) -> String {
        self.machines.place.ok("certs renew --authority cluster --client app");
        self.machines.copy("cluster/app", &format!("cluster/{name}"));
        self.machines.ok("certs revoke cluster/app/client.pem --within 60s");
        name.into()
    }

    fn await_refusal(&self, client: String) {
        let has_stored = |it: &Member| {
            let stored =
                std::fs::read_to_string(self.machines.place.path(&it.disk).join("REVOKED"));
            stored
                .is_ok_and(|keys| keys.lines().count() > self.target.revoked.lock().unwrap().len())
        };
        wait_until(|| self.members.iter().all(has_stored));
        self.target.revoked.lock().unwrap().push(client);
    }

    fn drill(&mut self, disk: &str, id: &str, site: usize) {
        let recover = format!("recover --survivor {id} --accept-data-loss --data-dir {disk}");
        let recovered =
            Ended::of(self.machines.line(&format!("{recover} --config cluster/node/node.toml")));
        assert_eq!(recovered.code, 0, "{recovered:?}");
        let _copy = self.machines.ready(disk, site);
        for _ in 0..20 {
            self.write();
            assert!(
                !self.machines.run("client", "status").out.contains("split"),
                "a drill disturbs production"
            );
            thread::sleep(PACE);
        }
    }
}
