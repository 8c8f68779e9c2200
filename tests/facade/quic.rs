//! Nodes whose configuration selects the QUIC transport.

use std::net::UdpSocket;
use std::path::Path;
use std::time::Duration;

use quorate::error::ReadError;
use quorate::kv::{KvReadError, PutOptions, ReadOptions};
use quorate::{
    Client, ClientConfig, ClusterId, Config, Cursor, Node, NodeBuilder, NodeId, ReplicatorExt as _,
    Scope, ShardKey, SubscriptionEnd, builtin,
};
use quorate_conformance::until_async;
use quorate_transport_quic::{Authority, Subject, Validity};

use crate::ports::free_address;

/// Writes TLS certificates and keys for an authority, three nodes and a client.
fn certificates(dir: &Path) {
    let authority = Authority::create("test", Validity::days(1)).unwrap();
    authority.save(&dir.join("ca.pem"), &dir.join("ca.key")).unwrap();
    for node in 1..=3 {
        let subject = Subject::node(ClusterId::new([9; 16]), NodeId::new(node));
        let issued = authority.issue(&subject, Validity::days(1)).unwrap();
        let name = |what: &str| dir.join(format!("{node}.{what}"));
        issued.save(&name("pem"), &name("key")).unwrap();
        builtin::permit_founding(&name("key")).unwrap();
    }
    let subject = Subject::client(ClusterId::new([9; 16]), "test").unwrap();
    let issued = authority.issue(&subject, Validity::days(1)).unwrap();
    issued.save(&dir.join("client.pem"), &dir.join("client.key")).unwrap();
}

fn config(dir: &Path, node: u64, quic: &str) -> String {
    let at = |name: String| dir.join(name).display().to_string();
    format!(
        "[node]\nid = {node}\nfounders = [1, 2, 3]\ndata_dir = '{}'\n[driver]\nkind = \"raft\"\n\
         [log]\nsegment_bytes = 8388608\n\
         [transport]\nkind = \"quic\"\n[transport.quic]\nauthority_file = '{}'\ncertificate_file = '{}'\n\
         key_file = '{}'\n{quic}",
        at(format!("data{node}")),
        at("ca.pem".into()),
        at(format!("{node}.pem")),
        at(format!("{node}.key")),
    )
}

/// Configures n1, which waits to be added by a node at `founder`, and a client without addresses.
pub(crate) fn outsider_and_client(dir: &Path, founder: &UdpSocket) -> (Config, ClientConfig) {
    certificates(dir);
    let quic = format!("listen = '127.0.0.1:0'\npeers.2 = '{}'", founder.local_addr().unwrap());
    let mut node = Config::from_toml(&config(dir, 1, &quic)).unwrap();
    node.node.founders = vec![2];
    node.node.open_within = Duration::ZERO;
    let mut client = ClientConfig::default();
    client.authority_file = dir.join("ca.pem");
    client.certificate_file = dir.join("client.pem");
    client.key_file = dir.join("client.key");
    client.connect_within = Duration::from_secs(60);
    (node, client)
}

async fn refusal(text: &str) -> String {
    let config = Config::from_toml(text).unwrap();
    Node::open(config).await.unwrap_err().to_string()
}

#[tokio::test]
async fn client_learns_that_its_node_waits_to_be_added() {
    let dir = tempfile::tempdir().unwrap();
    let founder = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (node, mut client) = outsider_and_client(dir.path(), &founder);
    let node = Node::open(node).await.unwrap();
    node.serve_clients().unwrap();
    client.nodes.insert(NodeId::new(1), node.network_status().unwrap().listens_on.to_string());
    let client = Client::connect(client).await.unwrap();

    let shard = ShardKey::new("acme", "colours").unwrap();
    let options = ReadOptions::local().within(Duration::from_secs(60));
    let error = client.kv().get(&shard, b"sky", options).await.unwrap_err();
    assert!(matches!(error, KvReadError::Read(ReadError::Unreachable { .. })), "{error}");
    assert!(error.to_string().contains("waits to be added"), "{error}");
    client.close().await;
    node.close().await.unwrap();
}

#[tokio::test]
async fn remote_subscription_ends_at_a_panic_and_in_another_history() {
    let dir = tempfile::tempdir().unwrap();
    let (_, mut client) = outsider_and_client(dir.path(), &UdpSocket::bind("127.0.0.1:0").unwrap());
    let (shard, within) = (ShardKey::new("acme", "colours").unwrap(), Duration::from_secs(60));
    // Two clusters with the same cluster id, of which the second is further ahead.
    let mut nodes = Vec::new();
    for id in 1..=2 {
        let mut config =
            Config::from_toml(&config(dir.path(), id, "listen = '127.0.0.1:0'")).unwrap();
        config.node.founders = vec![id];
        let node = Node::open(config).await.unwrap();
        for _ in 0..5 * id {
            node.kv().put(&shard, b"sky", b"", PutOptions::default().within(within)).await.unwrap();
        }
        client.nodes.insert(NodeId::new(id), node.network_status().unwrap().listens_on.to_string());
        nodes.push(node);
    }
    nodes[0].serve_clients().unwrap();
    let client = Client::connect(client).await.unwrap();
    let remote = client.replicator();
    let id = nodes[0].backend().admin().history_id(within).await.unwrap();
    assert_eq!(remote.admin().history_id(within).await, Ok(id));
    let panics = remote.subscribe_fn(Scope::All, Cursor::now(), |_, _| panic!("on purpose")).await;
    let runs = remote.subscribe_fn(Scope::All, Cursor::now(), |_, _| Ok(())).await;
    nodes[0].close().await.unwrap();
    nodes[1].serve_clients().unwrap();
    for (subscription, cause) in [(panics, "panicked".into()), (runs, id.to_string())] {
        let end = tokio::time::timeout(within, subscription.unwrap().ended()).await.unwrap();
        assert!(
            matches!(&end, SubscriptionEnd::Failed { error, .. } if error.contains(&cause)),
            "{end}"
        );
    }
    client.close().await;
    nodes[1].close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscription_that_began_without_a_quorum_ends_when_older_data_is_put_back() {
    let dir = tempfile::tempdir().unwrap();
    let at = [free_address(), free_address()];
    let (_, mut client) = outsider_and_client(dir.path(), &UdpSocket::bind("127.0.0.1:0").unwrap());
    client.nodes.insert(NodeId::new(1), at[0].clone());
    let open = async |id: usize, data: &str| {
        let quic = format!("listen = '{}'\npeers.{} = '{}'", at[id - 1], 3 - id, at[2 - id]);
        let mut config = Config::from_toml(&config(dir.path(), id as u64, &quic)).unwrap();
        config.node.founders = vec![1, 2];
        config.node.data_dir = dir.path().join(data).join(id.to_string());
        let node = Node::open(config).await.unwrap();
        node.serve_clients().unwrap();
        node
    };
    let open_both = async |data| <[Node; 2]>::from(tokio::join!(open(1, data), open(2, data)));
    let close = async |nodes: [Node; 2]| {
        for node in nodes {
            node.backend().close().await.unwrap();
        }
    };
    let (shard, within) = (ShardKey::new("acme", "colours").unwrap(), Duration::from_secs(60));
    let put = quorate::kv::Op::put(b"sky", b"").encode();

    let [first, second] = open_both("data").await;
    let client = Client::connect(client).await.unwrap();
    second.close().await.unwrap();
    let remote = client.replicator();
    let subscription = remote.subscribe_fn(Scope::All, Cursor::now(), |_, _| Ok(())).await.unwrap();
    let write = async |node: &Node| {
        let commit = node.kv().session().propose(&shard, put.clone(), within).await.unwrap();
        subscription.wait_handled(commit.position).await.unwrap();
    };
    let nodes = [first, open(2, "data").await];
    write(&nodes[0]).await;
    close(nodes).await;
    let mut copy = std::process::Command::new("cp");
    assert!(copy.args(["-R", "data", "copy"]).current_dir(&dir).status().unwrap().success());
    let nodes = open_both("data").await;
    for _ in 0..20 {
        write(&nodes[0]).await;
    }
    close(nodes).await;

    let nodes = open_both("copy").await;
    let end = tokio::time::timeout(within, subscription.ended()).await.unwrap();
    assert!(end.to_string().contains("put back from a copy"), "{end}");
    client.close().await;
    close(nodes).await;
}

#[tokio::test]
async fn built_in_store_keeps_its_access_rules_when_it_is_opened_as_a_custom_machine() {
    let dir = tempfile::tempdir().unwrap();
    let (_, mut client) = outsider_and_client(dir.path(), &UdpSocket::bind("127.0.0.1:0").unwrap());
    let mut config = Config::from_toml(&config(dir.path(), 1, "listen = '127.0.0.1:0'")).unwrap();
    config.node.founders = vec![1];
    let (node, within) = (Node::open(config.clone()).await.unwrap(), Duration::from_secs(60));
    let admin = [quorate::access::Right::Admin];
    node.access().grant("ann", "*".parse().unwrap(), &admin, within).await.unwrap();
    node.close().await.unwrap();

    let store = || builtin::shards().build().0;
    #[cfg(feature = "quorum")]
    {
        let switched = builtin::drivers().switch(
            &config,
            "quorum",
            &Default::default(),
            Some(&|_| Box::new(store())),
        );
        assert!(switched.unwrap_err().to_string().contains("without signing keys"));
    }
    let node = Node::open_with(config, store()).await.unwrap();
    let own = node
        .frame(&ShardKey::new("acme", "jobs").unwrap(), quorate::kv::Op::put(b"k", b"v").encode());
    assert!(matches!(node.propose(&own).await, Ok(quorate::Decision::Accept(_))));
    node.serve_clients().unwrap();
    client.nodes.insert(NodeId::new(1), node.network_status().unwrap().listens_on.to_string());
    let client = Client::connect(client).await.unwrap();
    let refused = client.replicator().accepted(Scope::All, Cursor::beginning()).await.unwrap_err();
    assert_eq!(refused.kind(), quorate::ErrorKind::Denied, "{refused}");
    client.close().await;
    node.close().await.unwrap();
}

#[tokio::test]
async fn client_of_a_split_cluster_uses_only_the_newest_timeline() {
    let dir = tempfile::tempdir().unwrap();
    let (_, mut client) = outsider_and_client(dir.path(), &UdpSocket::bind("127.0.0.1:0").unwrap());
    let mut halves = Vec::new();
    for id in 1..=2 {
        let mut config =
            Config::from_toml(&config(dir.path(), id, "listen = '127.0.0.1:0'")).unwrap();
        config.node.founders = vec![id];
        if id == 2 {
            Node::open(config.clone()).await.unwrap().close().await.unwrap();
            let mut recover = builtin::SwitchOptions::default();
            (recover.from_this_replica, recover.allow_same_driver) = (true, true);
            builtin::drivers().switch(&config, "raft", &recover, None).unwrap();
        }
        let node = Node::open(config).await.unwrap();
        node.serve_clients().unwrap();
        client.nodes.insert(NodeId::new(id), node.network_status().unwrap().listens_on.to_string());
        halves.push(node);
    }
    let timelines: Vec<_> = halves.iter().map(|it| it.status().timeline().unwrap()).collect();
    assert_eq!(timelines[1].parent, Some(timelines[0].id));

    let shard = ShardKey::new("acme", "colours").unwrap();
    // On a slow machine a client may meet only the old half, which it cannot tell from a whole.
    let connect = || Client::connect(client.clone());
    let is_in_new_half = |client: &Result<Client, _>| {
        client.as_ref().is_ok_and(|it| it.backend().status().node == NodeId::new(2))
    };
    let within = Duration::from_secs(60);
    let client =
        until_async("the new half answers", within, connect, is_in_new_half).await.unwrap();
    let old = halves.remove(0);
    let reported = client.statuses(Duration::from_secs(60)).await;
    assert!(reported.into_iter().map(|(_, it)| it.unwrap().timeline().unwrap()).eq(timelines));
    client.kv().put(&shard, b"sky", b"blue", PutOptions::default()).await.unwrap();
    halves.remove(0).close().await.unwrap();
    let options = PutOptions::default().within(Duration::from_secs(3));
    client.kv().put(&shard, b"sky", b"grey", options).await.unwrap_err();
    assert_eq!(old.kv().get(&shard, b"sky", ReadOptions::default()).await.unwrap().entry, None);
    client.close().await;
    old.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_decide_over_quic() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    let at = [(); 3].map(|()| free_address());
    let [first, second, third] = &at;
    let peers = format!("[transport.quic.peers]\n1 = '{first}'\n2 = '{second}'\n3 = '{third}'\n");
    let open = |node: u64| {
        let listen = format!("listen = '{}'\n{peers}", at[node as usize - 1]);
        let config = Config::from_toml(&config(dir.path(), node, &listen)).unwrap();
        NodeBuilder::new(config.clone()).check().unwrap();
        Node::open(config)
    };
    let (one, two, three) = tokio::try_join!(open(1), open(2), open(3)).unwrap();
    let shard = ShardKey::new("acme", "colours").unwrap();
    one.kv().put(&shard, b"sky", b"blue", PutOptions::default()).await.unwrap();
    let read = three.kv().get(&shard, b"sky", ReadOptions::default()).await.unwrap();
    assert_eq!(read.entry.map(|entry| entry.value), Some("blue".into()));
    for node in [one, two, three] {
        node.close().await.unwrap();
    }
}

#[tokio::test]
async fn transport_errors_explain_the_problem_and_the_fix() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    let listen = "listen = \"127.0.0.1:0\"\n";
    let peers = "[transport.quic.peers]\n1 = \"a:1\"\n2 = \"b:1\"\n3 = \"c:1\"\n";

    let message = refusal(&config(dir.path(), 1, listen)).await;
    assert!(message.contains("no address for n2, n3"), "{message}");
    let text = config(dir.path(), 1, &format!("{listen}{peers}")).replace("1.pem", "2.pem");
    let message = refusal(&text.replace("1.key", "2.key")).await;
    assert!(message.contains("this node is n1; give each node its own"), "{message}");
    let message = refusal(&text).await;
    assert!(message.contains("the private key does not match"), "{message}");
    let message =
        refusal(&config(dir.path(), 1, &format!("{listen}plaintext = true\n{peers}"))).await;
    assert!(message.contains("unknown field `plaintext`"), "{message}");

    let wrong = config(dir.path(), 1, &format!("{listen}[transport.quic.limits]\nidle = 1\n"));
    let error = NodeBuilder::new(Config::from_toml(&wrong).unwrap()).check().unwrap_err();
    assert!(error.to_string().contains("unknown field `idle`"), "{error}");
}

/// The client service holds the replicator, so dropping the node must break a reference cycle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_serves_clients_ends_when_it_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    let text = config(dir.path(), 1, "listen = \"127.0.0.1:0\"\n").replace("[1, 2, 3]", "[1]");
    let open = || Node::open(Config::from_toml(&text).unwrap());
    let node = open().await.unwrap();
    node.serve_clients().unwrap();
    drop(node);
    let again = async {
        loop {
            match open().await {
                Ok(node) => return node,
                Err(error) => assert!(error.to_string().contains("in use"), "{error}"),
            }
            tokio::task::yield_now().await;
        }
    };
    let node = tokio::time::timeout(Duration::from_secs(60), again).await;
    node.expect("the directory is released").close().await.unwrap();
}

#[tokio::test]
async fn tls_paths_are_relative_to_the_configuration_file() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    let text = "[node]\ndata_dir = \"data\"\ncluster = \"09090909090909090909090909090909\"\n[log]\n\
                segment_bytes = 8388608\n[driver]\nkind = \"raft\"\n[transport]\nkind = \"quic\"\n\
                [transport.quic]\nlisten = \"127.0.0.1:0\"\nauthority_file = \"ca.pem\"\n\
                certificate_file = \"1.pem\"\nkey_file = \"1.key\"\n";
    let file = dir.path().join("node.toml");
    std::fs::write(&file, text).unwrap();
    let config = Config::builder().file(&file).unwrap().build().unwrap();
    let node = Node::open(config).await.unwrap();
    assert!(dir.path().join("data").is_dir());
    node.close().await.unwrap();
}

#[tokio::test]
async fn client_of_a_custom_machine_cannot_name_a_principal() {
    let dir = tempfile::tempdir().unwrap();
    let (_, mut client) = outsider_and_client(dir.path(), &UdpSocket::bind("127.0.0.1:0").unwrap());
    let mut config = Config::from_toml(&config(dir.path(), 1, "listen = '127.0.0.1:0'")).unwrap();
    config.node.founders = vec![1];
    let node = Node::open_with(config, quorate::Stateless).await.unwrap();
    node.serve_clients().unwrap();
    client.nodes.insert(NodeId::new(1), node.network_status().unwrap().listens_on.to_string());
    let (client, shard) =
        (Client::connect(client).await.unwrap(), ShardKey::new("acme", "jobs").unwrap());
    let session = client.session().unwrap();
    let propose = async |payload: &'static [u8]| {
        session.propose(&shard, payload, Duration::from_secs(60)).await
    };
    let refused = propose(b"\x01n\0\x0cquorate-root\0\0\x01\x01\0put").await.unwrap_err();
    assert_eq!(refused.kind(), quorate::ErrorKind::Invalid, "{refused}");
    propose(b"\x01n\0\x03ann\0\0no operation").await.unwrap();
    client.close().await;
    node.close().await.unwrap();
}
