//! A `Config` inside the configuration of an application.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, absolute};
use std::time::Duration;

use quorate::{Config, Node, NodeBuilder, Origin, QuorumConfig, RaftConfig, builtin};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
struct Settings {
    port: u16,
    quorate: Config,
}

fn copy(config: &Config) -> Config {
    let json = serde_json::to_string(&Settings { port: 1, quorate: config.clone() }).unwrap();
    serde_json::from_str::<Settings>(&json).unwrap().quorate
}

/// Returns each value with whether it is set. The transport's are those that it would use.
fn effective(config: &Config) -> BTreeSet<(String, String)> {
    let mut network = builtin::network(config).unwrap();
    for file in [&mut network.authority_file, &mut network.certificate_file, &mut network.key_file]
    {
        *file = absolute(&*file).unwrap();
    }
    let mut config = config.clone();
    let Config { node, http, cluster, etcd, .. } = &mut config;
    let paths = [&mut node.data_dir, &mut http.key_file, &mut cluster.secret_file];
    for path in
        paths.into_iter().chain([&mut http.certificate_file, &mut etcd.client_authority_file])
    {
        *path = absolute(&*path).unwrap_or_default();
    }
    config.backup.url = absolute(&config.backup.url).unwrap_or_default().display().to_string();
    let lines = config.explain().into_iter().map(|line| (line.key, line.value));
    lines.chain([("network".into(), format!("{network:?}"))]).collect()
}

#[test]
fn round_trip_keeps_every_effective_value() {
    const LINES: &[&str] = &[
        r#"node.data_dir = "da\"ta ü""#,
        "node.founders = [1, 2]",
        r#"driver.kind = "raft""#,
        r#"driver.raft.election_timeout = "7s""#,
        r#"driver.quorum.key_file = "keys/own.key""#,
        r#"driver."my own".nested.list = [1, 2]"#,
        "driver.local = {}",
        r#"transport.kind = "tcp""#,
        r#"transport.quic.listen = "127.0.0.1:7999""#,
        r#"transport.quic.peers.2 = "127.0.0.1:7998""#,
        r#"transport.quic.key_file = "../node.key""#,
        r#"cluster.secret_file = "secret""#,
        r#"backup.url = "copies""#,
        "http.key_file = \"http.key\"\nhttp.certificate_file = \"http.pem\"",
        "shard.groups = 1",
    ];
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.toml");
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let text = Vec::from_iter(LINES.iter().copied().filter(|_| random.bool())).join("\n");
        std::fs::write(&file, &text).unwrap();
        let builder = match random.bool() {
            true => Config::builder().file(&file).unwrap(),
            false => Config::builder().text("text", text),
        };
        let variable = (OsString::from("QUORATE_LOG_SPARES"), OsString::from("1"));
        let builder = builder.environment(random.bool().then_some(variable)).unwrap();
        let mut config = builder.build().unwrap();
        if random.bool() {
            config.node.scrub_interval = Duration::from_millis(random.u64(..1 << 40));
        }
        if random.bool() {
            config.set_driver(&RaftConfig::default()).unwrap();
        }
        let copy = copy(&config);
        let (after, before) = (effective(&copy), effective(&config));
        let changed = Vec::from_iter(after.symmetric_difference(&before));
        assert!(changed.is_empty(), "seed {seed}: {changed:?}");
        // A restore and the checkpoints treat a default differently if it is set.
        for key in ["shard.groups", "checkpoint.interval"] {
            let is_set = |config: &Config| config.origin(key) != Origin::Default;
            assert_eq!(is_set(&copy), is_set(&config), "seed {seed}, {key}");
        }
        let json = |config| serde_json::to_value(config).unwrap();
        assert_eq!(json(&self::copy(&copy)), json(&copy), "seed {seed}");
    }
}

#[test]
fn secrets_are_never_written() {
    let [mut secret, mut password] = [(); 2].map(|()| Config::default());
    secret.cluster.set_secret("hunter2");
    password.backup.url = "s3://me:hunter2@bucket".into();
    for (config, advice) in [(secret, "cluster.secret_file"), (password, "the environment")] {
        let error = serde_json::to_string(&config).unwrap_err().to_string();
        assert!(error.contains(advice) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn errors_in_a_nested_configuration_quote_the_key() {
    let parse = |line| toml::from_str::<Settings>(&format!("port = 1\n[quorate]\n{line}"));
    let error = parse("node.idd = 7").unwrap_err().to_string();
    assert!(error.contains("unknown field `idd`") && error.contains("node.idd = 7"), "{error}");
    let config = parse("driver.raft.election_timeout = 'soon'").unwrap().quorate;
    let error = NodeBuilder::new(config).check().unwrap_err().to_string();
    assert!(error.contains(r#"driver.raft.election_timeout = "soon""#), "{error}");
    // The program adds the secret that this key needs.
    let mut config =
        parse("cluster.join = ['db1:7410']\ndriver.kind = 'raft'\ntransport.kind = 'quic'")
            .unwrap()
            .quorate;
    config.check().unwrap_err();
    config.cluster.set_secret("text");
    config.check().unwrap();
}

#[test]
fn base_dir_is_the_base_of_relative_paths() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.toml");
    for (base, expected) in [("/srv", Path::new("/srv")), ("n1", &directory.path().join("n1"))] {
        std::fs::write(&file, format!("base_dir = '{base}'\nnode.data_dir = 'data'")).unwrap();
        let config = Config::builder().file(&file).unwrap().build().unwrap();
        assert_eq!(config.node.data_dir, expected.join("data"));
        assert!(builtin::network(&config).unwrap().key_file.starts_with(expected));
    }
    let error = Config::from_toml("base_dir = 7").unwrap_err().to_string();
    assert!(error.contains("1:12: base_dir must be a path"), "{error}");
}

#[tokio::test]
async fn copy_of_a_single_validator_still_generates_its_keys() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = Config::in_dir(directory.path());
    config.log.segment_bytes = 8 << 20;
    config.set_driver(&QuorumConfig::default()).unwrap();
    let node = Node::open(copy(&config)).await.unwrap();
    assert_eq!(node.status().driver, "quorum");
    // Without a transport, there is no address to serve.
    node.serve_clients().unwrap();
    node.close().await.unwrap();
}
