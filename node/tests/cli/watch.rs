//! `quorate watch`.

use serde_json::{Value, json};

use crate::common::process::Cluster;
use crate::common::watcher::Watched;
use crate::common::{TestDir, refused};

#[test]
fn watcher_prints_every_change_once_across_a_leader_kill_and_restarts() {
    let cluster = Cluster::new(3, "raft");
    let mut nodes = cluster.serve_all();
    let mut watched = Watched::new(&cluster);
    watched.kill_leader(&mut nodes, &cluster.client_toml(), false);
    for node in 1..=3 {
        let watcher = watched.start(&cluster.client_of(&[node]), 4);
        watched.write(4);
        watched.stop(watcher);
    }
    watched.finish();
}

#[test]
fn history_of_a_stopped_node_is_printed_as_text_and_json() {
    let place = TestDir::new();
    let lines = r#"{"org":"o","ns":"n","op":"put","key":"a\tb","val":"w6kKG1z/"}
{"org":"o","ns":"n","op":"put","key":"other","text":"x"}
{"org":"o","ns":"n","op":"del","key":"a\tb"}
"#;
    assert_eq!(place.import(&place.write("lines", lines), &[]).code, 0);
    let watch = |more: &[&str]| place.run(&[&["watch", "o/n", "--prefix", "a"], more].concat());
    let text = "1\tput\ta\\tb\té\\n\\u{1b}\\\\\\xff\n3\tdel\ta\\tb\n";
    assert_eq!(watch(&["--from", "1"]).out, text);
    let out = watch(&["--after", "2", "-o", "json"]).out;
    let events: Vec<Value> = out.lines().map(|line| line.parse().unwrap()).collect();
    let deleted = json!({
        "type": "del", "cursor": "3", "key": "a\tb", "revision": 3, "namespace_revision": 3,
    });
    assert_eq!(events, [deleted, json!({ "type": "progress", "cursor": "3" })]);

    refused(&watch(&[]), 2, &["pass --connect, or --from"]);
    refused(&watch(&["--after", "1.x"]), 2, &["such as 17 or 18.2"]);
    refused(&watch(&["--from", "9"]), 1, &["the namespace is at revision 3"]);
}
