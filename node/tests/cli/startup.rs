//! No command reports success for files that a node then refuses or lacks.

use std::fs;

use crate::common::{Ended, TestDir, refused};

const INIT: &str = "init-cluster --out c --founders 127.0.0.1:7410";

fn run(place: &TestDir, line: &str) -> Ended {
    place.run_bare(&Vec::from_iter(line.split(' ')))
}

#[test]
fn init_cluster_refuses_options_with_which_no_node_starts() {
    let place = TestDir::new();
    for (options, words) in [
        ("--http 7480 --etcd 7480", "port of http.listen"),
        ("--transport tcp --http 7410", "port of the transport"),
        ("--backup ftp://host/backups", "s3://"),
    ] {
        refused(&run(&place, &format!("{INIT} {options}")), 2, &[words]);
    }
    assert_eq!(run(&place, &format!("{INIT} --http 7410 --backup s3://bucket")).code, 0);
}

#[test]
fn check_and_serve_miss_the_same_files_before_the_node_joins() {
    let place = TestDir::new();
    run(&place, INIT);
    let base = fs::read_to_string(place.path("c/node/node.toml")).unwrap();
    for port in ["http", "etcd"] {
        let files = "certificate_file = 'absent.crt'\nkey_file = 'absent.key'";
        place.write("c/node/node.toml", format!("{base}[{port}]\nlisten = '127.0.0.1:0'\n{files}"));
        for command in [
            "config check --config",
            "serve --config",
            "init-cluster --out d --founders a:1 --like",
        ] {
            refused(&run(&place, &format!("{command} c/node/node.toml")), 2, &["absent.crt"]);
        }
    }
    assert!(!place.path("c/node/data").exists());
}

#[test]
fn commands_that_run_at_once_lose_no_token_and_no_node() {
    let place = &TestDir::new();
    run(place, "init-cluster --out c --nodes n1=a:1");
    std::thread::scope(|scope| {
        for n in 2..10 {
            for line in [
                format!("certs new-token new{n} --tokens tokens"),
                format!("init-node n{n}=new:{n} --authority c"),
            ] {
                scope.spawn(move || assert_eq!(run(place, &line).code, 0, "{line}"));
            }
        }
    });
    let count = |file, word| fs::read_to_string(place.path(file)).unwrap().matches(word).count();
    assert_eq!([count("tokens", "new"), count("c/cluster.toml", "new:")], [8, 8]);
}

#[test]
fn no_token_is_added_to_a_file_that_no_node_would_load() {
    let place = &TestDir::new();
    for text in ["#".repeat(65_500), "ann short".into()] {
        let file = place.write("tokens", &text);
        let ended = run(place, "certs new-token bob --tokens tokens");
        assert_eq!((ended.code, &*ended.out, fs::read_to_string(file).unwrap()), (2, "", text));
    }
}
