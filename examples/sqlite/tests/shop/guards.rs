//! A reader, a writer and a revoked client through an upgrade, lost disks and a restore.
//!
//! `QUORATE_TEST_OLD_BINARY` names the `shop` of the last release. Without it, this program plays
//! that part.

use std::process::Command as Program;
use std::time::Duration;
use std::{env, fs};

use quorate_conformance::until;

use super::{Load, PATIENCE, Place, SHOP, free_address};

const NODES: [u64; 3] = [1, 2, 3];

fn old_program() -> Program {
    Program::new(env::var_os("QUORATE_TEST_OLD_BINARY").unwrap_or_else(|| SHOP.into()))
}

/// Three nodes with a secret, which lets an empty one take the place of its former member.
struct Cluster {
    place: Place,
    addresses: [String; 3],
}

impl Cluster {
    async fn of_old_program() -> Self {
        let mut cluster = Self { place: Place::new(), addresses: NODES.map(|_| free_address()) };
        let mut init = old_program();
        init.args(["init-cluster", "--out", "cluster", "--founders", &cluster.addresses.join(",")]);
        init.args(["--clients", "client,reader,writer,thief"]);
        assert!(init.current_dir(&cluster.place.directory).output().unwrap().status.success());
        for node in NODES {
            let own = cluster.place.path(&format!("cluster/n{node}"));
            fs::create_dir(&own).unwrap();
            for file in fs::read_dir(cluster.place.path("cluster/node")).unwrap().flatten() {
                fs::copy(file.path(), own.join(file.file_name())).unwrap();
            }
            cluster.start(node, old_program());
        }
        cluster.await_three_voters().await;
        cluster
    }

    fn start(&mut self, node: u64, mut program: Program) {
        program.env("QUORATE_CLUSTER_LISTEN", &self.addresses[node as usize - 1]);
        self.place.start_with(node, program);
    }

    fn by(&self, client: &str, line: &str) -> Result<String, String> {
        self.place.run(&format!("--connect cluster/{client}/client.toml --within 600s {line}"))
    }

    async fn await_three_voters(&self) {
        let members = || self.by("client", "member list -o json");
        let are_three = |members: &Result<String, String>| {
            members
                .as_ref()
                .is_ok_and(|list| list.matches(r#""ready":true,"role":"voter""#).count() == 3)
        };
        until("three voters are ready", PATIENCE, members, are_three).await.unwrap();
    }

    fn assert_rights(&self) {
        self.by("writer", "stock hats 1").unwrap();
        assert!(self.by("writer", "sql SELECT~1").unwrap_err().contains("no read right"));
        assert!(self.by("reader", "sql SELECT~name~FROM~items").unwrap().contains("hats"));
        assert!(self.by("reader", "stock hats 1").unwrap_err().contains("no write right"));
        let revoked = self.place.run("--connect cluster/thief/client.toml sql SELECT~1");
        assert!(revoked.unwrap_err().contains("is revoked"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_keep_their_rights_after_an_upgrade_through_lost_disks_and_a_restore() {
    let mut cluster = Cluster::of_old_program().await;
    let (_client, shop) = cluster.place.connect().await;
    let mut load = Load::paced(&shop, Duration::from_millis(200)).await;
    for node in NODES {
        load.wait_for_orders(100).await;
        cluster.place.kill(node);
        cluster.start(node, Program::new(SHOP));
        cluster.await_three_voters().await;
    }

    cluster.by("client", "access grant client * admin").unwrap();
    for (name, rights) in [("reader", "read"), ("writer", "write"), ("thief", "read,write")] {
        cluster.by("client", &format!("access grant {name} * {rights}")).unwrap();
    }
    let narrow = cluster.by("client", "access grant reader acme/* read").unwrap_err();
    assert!(narrow.contains("whole database"), "{narrow}");
    cluster.by("thief", "stock hats 1").unwrap();
    cluster.by("thief", "sql SELECT~1").unwrap();
    cluster.by("client", "certs revoke --client thief --authority cluster").unwrap();
    cluster.assert_rights();

    for node in NODES {
        cluster.place.kill(node);
        fs::remove_dir_all(cluster.place.data(node, "")).unwrap();
        cluster.start(node, Program::new(SHOP));
        cluster.await_three_voters().await;
        load.wait_for_orders(100).await;
    }
    cluster.assert_rights();
    load.assert_each_order_once(&shop).await;
    cluster.place.assert_equal_tables(&shop).await;

    for node in NODES {
        cluster.place.kill(node);
        fs::remove_dir_all(cluster.place.data(node, "database")).unwrap();
        cluster.start(node, Program::new(SHOP));
        cluster.await_three_voters().await;
    }
    cluster.assert_rights();
    cluster.by("writer", "order ann socks 1").unwrap();
    let of_ann = "sql SELECT~*~FROM~orders~WHERE~customer='ann'";
    assert!(cluster.by("reader", of_ann).unwrap().contains("ann"));

    let orders = "sql SELECT~count(*),sum(id*customer)~FROM~orders";
    let before = cluster.by("reader", orders).unwrap();
    cluster.by("client", "backup saved").unwrap();
    let rules = cluster.by("client", "access list").unwrap();
    assert!(rules.contains("reader") && rules.contains("thief"), "{rules}");
    cluster.place.run("restore saved --data-dir restored").unwrap();
    assert_eq!(cluster.place.run("--data-dir restored access list").unwrap(), rules);
    for node in NODES {
        cluster.place.kill(node);
        fs::remove_dir_all(cluster.place.data(node, "")).unwrap();
    }
    let mut restore = Program::new(SHOP);
    restore.args(["restore", "saved", "--keep-identity", "--config", "cluster/n1/node.toml"]);
    restore.env("QUORATE_CLUSTER_LISTEN", &cluster.addresses[0]);
    assert!(restore.current_dir(&cluster.place.directory).output().unwrap().status.success());
    NODES.into_iter().for_each(|node| cluster.start(node, Program::new(SHOP)));
    cluster.await_three_voters().await;
    cluster.assert_rights();
    assert_eq!(cluster.by("reader", orders).unwrap(), before);
}
