//! Access control under driver `quorum`, where principals sign and nodes are not trusted.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::access::{DenialKind, Pattern, ROOT, Right};
use quorate::certificate::{FaultModel, Genesis, Scheme, SigningKey, Validator};
use quorate::config::read_signing_key;
use quorate::kv::{Op, PutOptions};
use quorate::tls::{Authority, Subject, Validity};
use quorate::{Client, ClientConfig, ClusterId, Config, Kv, Node, NodeId, ShardKey, builtin};

const MINUTE: Duration = Duration::from_secs(60);
const CLUSTER: ClusterId = ClusterId::new([9; 16]);

fn shard() -> ShardKey {
    ShardKey::new("acme", "orders").unwrap()
}

/// Writes a new key to `path`.
pub(crate) fn keygen(path: &Path) -> SigningKey {
    let key = SigningKey::generate(Scheme::Ed25519).unwrap();
    fs::write(path, key.to_text()).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    key
}

/// A single validator that requires signed frames, and serves clients.
pub(crate) struct SigningNode {
    dir: PathBuf,
    authority: Authority,
    config: Config,
    pub(crate) node: Node,
}

impl SigningNode {
    pub(crate) async fn open(dir: &Path) -> Self {
        let authority = Authority::create("test", Validity::days(1)).unwrap();
        authority.save(&dir.join("ca.pem"), &dir.join("ca.key")).unwrap();
        let issued = authority.issue(&Subject::node(CLUSTER, NodeId::new(1)), Validity::days(1));
        issued.unwrap().save(&dir.join("node.pem"), &dir.join("node.key")).unwrap();
        let key = keygen(&dir.join("validator.key")).public().clone();
        builtin::permit_founding(&dir.join("validator.key")).unwrap();
        let validators = vec![Validator { node: 1, power: 1, key }];
        let (model, scheme) = (FaultModel::Byzantine, Scheme::Ed25519);
        let genesis = Genesis::new(CLUSTER.bytes(), model, scheme, 500, validators).unwrap();
        fs::write(dir.join("genesis.toml"), genesis.with_signed_frames().to_toml()).unwrap();
        let text = "node = { data_dir = 'data', open_within = '2m' }
            shard.groups = 2
            log.segment_bytes = 8388608
            driver.kind = 'quorum'
            driver.quorum = { genesis_file = 'genesis.toml', key_file = 'validator.key' }
            transport.kind = 'quic'
            [transport.quic]
            listen = '127.0.0.1:0'
            authority_file = 'ca.pem'
            certificate_file = 'node.pem'
            key_file = 'node.key'";
        fs::write(dir.join("node.toml"), text).unwrap();
        let config = Config::builder().file(dir.join("node.toml")).unwrap().build().unwrap();
        let node = Node::open(config.clone()).await.unwrap();
        node.serve_clients().unwrap();
        Self { dir: dir.into(), authority, config, node }
    }

    /// Connects with a TLS certificate for `principal`, and the signing key in the file `key`.
    pub(crate) async fn client(&self, principal: &str, key: Option<&str>) -> Client {
        let subject = Subject::client(CLUSTER, principal).unwrap();
        let issued = self.authority.issue(&subject, Validity::days(1)).unwrap();
        let mut config = ClientConfig::default();
        let address = self.node.network_status().unwrap().listens_on;
        config.nodes.insert(NodeId::new(1), address.to_string());
        config.connect_within = MINUTE;
        config.genesis_file = Some(self.dir.join("genesis.toml"));
        config.signing_key_file = key.map(|key| self.dir.join(key));
        Client::connect_as(issued.identity().unwrap(), config).await.unwrap()
    }
}

/// Returns whether a put succeeds. Otherwise it must be forbidden.
async fn may_put(kv: &Kv) -> bool {
    match kv.put(&shard(), b"key", b"value", PutOptions::default().within(MINUTE)).await {
        Ok(_) => true,
        Err(error) => {
            assert_eq!(error.denial().map(|it| it.kind), Some(DenialKind::Forbidden), "{error}");
            false
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_key_of_a_principal_writes_in_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let signing = SigningNode::open(dir.path()).await;
    let [alice_key, root_key] = ["alice.key", "root.key"]
        .map(|file| String::from(keygen(&dir.path().join(file)).public().clone()));

    let keyless = signing.client("alice", None).await;
    let refused =
        keyless.access().forced().grant("alice", Pattern::all(), &Right::ALL, MINUTE).await;
    assert_eq!(refused.unwrap_err().denial().unwrap().kind, DenialKind::UnsafeChange);
    assert!(may_put(keyless.kv()).await && may_put(signing.node.kv()).await);

    let alice = signing.client("alice", Some("alice.key")).await;
    let access = alice.access();
    access.change(|policy| policy.set_key(ROOT, &root_key), MINUTE).await.unwrap();
    access.change(|policy| policy.set_key("alice", &alice_key), MINUTE).await.unwrap();
    access.grant("alice", Pattern::all(), &[Right::Admin], MINUTE).await.unwrap();
    assert!(may_put(alice.kv()).await);

    // Neither a TLS certificate nor the node itself can speak for a principal.
    let impostor = signing.client(ROOT, Some("alice.key")).await;
    assert!(!may_put(keyless.kv()).await && !may_put(impostor.kv()).await);
    assert!(!may_put(signing.node.kv()).await);
    let attempt = alice.kv().session().begin(&shard(), Op::put(b"key", b"").encode(), None);
    let mut frames = [attempt.frame().clone()];
    alice.backend().signer().unwrap().unwrap().sign(&mut frames).unwrap();
    let [copied] = frames;
    let forged = signing.node.kv().session().propose(&shard(), copied.payload, MINUTE).await;
    let error = forged.unwrap_err().to_string();
    assert!(error.contains("not signed with the key of alice"), "{error}");

    // The offline key recovers from a lockout.
    access.forced().change(|policy| policy.set_key("alice", &root_key), MINUTE).await.unwrap();
    assert!(!may_put(alice.kv()).await);
    let root = signing.client(ROOT, Some("root.key")).await;
    root.access().change(|policy| policy.set_key("alice", &alice_key), MINUTE).await.unwrap();
    assert!(may_put(alice.kv()).await);

    for client in [keyless, alice, impostor, root] {
        client.close().await;
    }
    signing.node.close().await.unwrap();
    builtin::drivers().verify(&signing.config, None).unwrap();

    // It also ends the protection after a switch to a driver without signed frames.
    builtin::drivers()
        .switch(&signing.config, "local", &builtin::SwitchOptions::default(), None)
        .unwrap();
    let mut config = signing.config;
    config.driver.kind = "local".into();
    let node = Node::open(config).await.unwrap();
    assert!(!may_put(node.kv()).await);
    let denial = node.access().disable(MINUTE).await.unwrap_err().denial().unwrap();
    assert!(denial.is_lockout() && denial.message.contains("--root-key"), "{denial}");
    let key = read_signing_key(&dir.path().join("root.key"), ROOT).unwrap();
    node.access().signed_by(key).disable(MINUTE).await.unwrap();
    assert!(may_put(node.kv()).await);
    node.close().await.unwrap();
}
