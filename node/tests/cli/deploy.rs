//! What supervisors need from `serve`.

use std::os::unix::net::UnixDatagram;

use rustix::process::Signal;

use crate::common::process::{Cluster, Process};
use crate::common::wait::PATIENCE;

#[test]
fn founder_reports_its_start_to_systemd_before_the_others_run() {
    let cluster = Cluster::new(2, "raft");
    let path = cluster.place.path("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let receive = || {
        let mut message = [0; 4096];
        let length = socket.recv(&mut message).unwrap();
        String::from_utf8(message[..length].to_vec()).unwrap()
    };
    let mut first = cluster.serve_command(1);
    first.env("NOTIFY_SOCKET", &path);
    let first = Process::spawn(first);
    assert!(receive().starts_with("STATUS=n1 is waiting"));
    assert_eq!(receive(), "READY=1\n");

    let _second = cluster.serve(2);
    while receive() != "STATUS=n1 is ready\n" {}
    first.signal(Signal::TERM);
    while receive() != "STOPPING=1\n" {}
    assert_eq!(first.end().0, 0);
}

#[cfg(target_os = "linux")]
#[test]
fn unit_follows_the_link_to_its_directory_and_none_inside() {
    let place = crate::common::TestDir::new();
    std::fs::create_dir(place.path("volume")).unwrap();
    place.write("outside", "");
    std::os::unix::fs::symlink("volume", place.path("node")).unwrap();
    std::os::unix::fs::symlink("..", place.path("volume/inside")).unwrap();
    let unit = include_str!("../../../deploy/systemd/quorate@.service");
    let line = unit.lines().find_map(|it| it.strip_prefix("ExecStartPre=+/usr/bin/")).unwrap();
    let line = line.replace("quorate /var/lib/quorate/%i", "-v $(id -u) node");
    let mut chown = std::process::Command::new("sh");
    chown.args(["-c", &line]).current_dir(place.path(""));
    let visited = crate::common::Ended::of(chown).out;
    assert!(visited.contains("inside") && !visited.contains("outside"), "{visited}");
}
