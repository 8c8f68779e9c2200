//! A service that the configuration asks for is a problem until the program starts it.

use std::sync::Arc;

use quorate::{Config, Node};
use quorate_backup::Schedule;
use quorate_etcd_gateway::Gateway;
use quorate_http::{Listener, Mount};

use crate::common::TestDir;
use crate::common::process::Process;
use crate::common::wait::wait_until;

const SERVICES: &str = r#"
log.segment_bytes = 8388608
backup.url = "copies"
http = { listen = "127.0.0.1:0", tls = "off" }
etcd = { listen = "127.0.0.1:0", tls = "off", anonymous_principal = "app" }
"#;

fn ignored(node: &Node) -> String {
    let own = node.status().problems.into_iter().filter(|it| it.kind == "service_not_running");
    own.map(|it| it.message.replace("the program ignores the setting of ", "")).collect()
}

#[test]
fn each_service_ends_its_part_of_the_problem_and_a_command_needs_none() {
    let (place, runtime) = (TestDir::new(), tokio::runtime::Runtime::new().unwrap());
    let _context = runtime.enter();
    let file = place.write("node.toml", SERVICES);
    // The command outlasts the time that a program has to start its services.
    let mut command = place.bare();
    command.args(["lock", "run", "--config", "node.toml", "acme/jobs", "a", "--", "sleep", "6"]);
    let command = Process::spawn(command);

    let mut config = Config::builder().file(file).unwrap().build().unwrap();
    let [node, other] = ["one", "two"].map(|directory| {
        config.node.data_dir = place.path(directory);
        Arc::new(runtime.block_on(Node::open(config.clone())).unwrap())
    });
    let all = "backup.url and etcd.listen and http.listen";
    wait_until(|| ignored(&node) == all && ignored(&other) == all);
    let _server = Listener::bind(&config).unwrap().serve(Arc::clone(&node)).unwrap();
    let _mount = Mount::new(Arc::clone(&other), &config).unwrap();
    assert_eq!([ignored(&node), ignored(&other)], ["backup.url and etcd.listen"; 2]);
    let _gateway = Gateway::bind(&config).unwrap().serve(Arc::clone(&node)).unwrap();
    assert_eq!(ignored(&node), "backup.url");
    let _schedule = Schedule::start(Arc::clone(&node), &config.backup).unwrap();
    assert_eq!(ignored(&node), "");

    let (code, log) = command.end();
    assert!(code == 0 && !log.contains("ignores"), "{log}");
}
