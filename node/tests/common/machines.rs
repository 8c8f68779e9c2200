//! A cluster with a secret on loopback. Each simulated machine has a data directory (its *disk*)
//! and a set of three ports (its *site*).

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use super::installed::is_installed;
use super::patient::{make_clients_patient, patient, succeed};
use super::process::{Process, free_addresses};
use super::wait::PATIENCE;
use super::{Ended, TestDir};

pub(crate) const SITES: usize = 8;

/// The first sites are those of the founders.
pub(crate) struct Machines {
    pub(crate) place: TestDir,
    /// The native address of each site, then those for HTTP, and those for etcd.
    pub(crate) addresses: Vec<String>,
    /// The token for probes, if the nodes serve HTTP without TLS.
    plain_token: Option<String>,
}

impl Machines {
    pub(crate) fn new(more: &str) -> Self {
        Self::with_founders(3, more)
    }

    pub(crate) fn with_founders(count: usize, more: &str) -> Self {
        let machines =
            Self { place: TestDir::new(), addresses: free_addresses(3 * SITES), plain_token: None };
        let founders = machines.addresses[..count].join(",");
        let made = Ended::of(
            machines.line(&format!("init-cluster --founders {founders} --out cluster {more}")),
        );
        assert_eq!(made.code, 0, "{made:?}");
        let client =
            fs::read_to_string(machines.client()).unwrap().replace("groups           = 1\n", "");
        fs::write(machines.client(), client).unwrap();
        make_clients_patient(&machines.place.path("cluster"));
        machines
    }

    /// Prepares for [`Self::probe`]. Without curl, the nodes then serve HTTP without TLS.
    pub(crate) fn with_probes(mut self) -> Self {
        if !is_installed("curl") {
            let token = self.place.ok("certs new-token client --tokens tokens");
            self.plain_token = Some(token.trim().into());
        }
        self
    }

    pub(crate) fn client(&self) -> PathBuf {
        self.place.path("cluster/client/client.toml")
    }

    pub(crate) fn line(&self, line: &str) -> Command {
        let binary = env::var_os("QUORATE_TEST_BINARY");
        let mut command = binary.map_or_else(|| self.place.bare(), |it| self.place.bare_of(it));
        command
            .args(line.split_whitespace())
            .env("QUORATE_LOG_SEGMENT_BYTES", (8 << 20).to_string());
        command
    }

    /// The command of every machine. On one host, they differ in their disk and their addresses.
    pub(crate) fn command(&self, disk: &str, site: usize) -> Command {
        let mut command =
            self.line(&format!("serve --config cluster/node/node.toml --data-dir {disk}"));
        command.args(["--listen", &self.addresses[site]]);
        command.env("QUORATE_HTTP_LISTEN", &self.addresses[SITES + site]);
        command.env("QUORATE_ETCD_LISTEN", &self.addresses[2 * SITES + site]);
        if self.plain_token.is_some() {
            command.env("QUORATE_HTTP_TLS", "off").env("QUORATE_ETCD_TLS", "off");
            command.env("QUORATE_HTTP_TOKENS_FILE", self.place.path("tokens"));
        }
        command
    }

    pub(crate) fn start(&self, disk: &str, site: usize) -> Process {
        Process::spawn(self.command(disk, site))
    }

    pub(crate) fn ready(&self, disk: &str, site: usize) -> Process {
        let mut node = self.start(disk, site);
        node.wait_for("is ready");
        node
    }

    pub(crate) fn founders(&self, start: impl Fn(&str, usize) -> Process) -> Vec<Process> {
        let mut nodes: Vec<_> =
            (0..).zip(["a", "b", "c"]).map(|(at, disk)| start(disk, at)).collect();
        nodes.iter_mut().for_each(|node| drop(node.wait_for("is ready")));
        nodes
    }

    pub(crate) fn copy(&self, from: &str, to: &str) {
        let copied =
            Command::new("cp").arg("-a").args([from, to].map(|it| self.place.path(it))).status();
        assert!(copied.unwrap().success());
    }

    pub(crate) fn run(&self, client: &str, line: &str) -> Ended {
        Ended::of(self.line(&format!("--connect cluster/{client}/client.toml {line}")))
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        let mut command = patient(self.line("--connect cluster/client/client.toml"));
        command.args(line.split_whitespace());
        succeed(command).out
    }

    /// Sends a request with curl, and returns its status, or 0 if it gets none. `request` is a path
    /// and options, and goes to the etcd API if it begins with `/v3`.
    pub(crate) fn curl(&self, client: &str, site: usize, request: &str) -> u16 {
        let address = self.address_for(site, request);
        let options = "-qs --noproxy * -m 120 -o /dev/null -w %{http_code} --cacert authority.pem";
        let mut curl = Command::new("curl");
        curl.current_dir(self.place.path("cluster").join(client));
        curl.args(
            format!("{options} --cert client.pem --key client.key https://{address}{request}")
                .split(' '),
        );
        Ended::of(curl).out.parse().unwrap()
    }

    /// Like [`Self::curl`], for a test that is not about TLS. The only option is `-d`.
    pub(crate) fn probe(&self, site: usize, request: &str) -> u16 {
        let Some(token) = &self.plain_token else { return self.curl("client", site, request) };
        let (method, path, body) = match request.split_once(" -d ") {
            Some((path, body)) => ("POST", path, body),
            None => ("GET", request, ""),
        };
        let headers = format!("Authorization: Bearer {token}\r\nContent-Length: {}", body.len());
        let message = format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}");
        let mut answer = String::new();
        // A failed connection leaves the answer without a status.
        let _ = TcpStream::connect(self.address_for(site, request)).and_then(|mut socket| {
            socket.set_read_timeout(Some(PATIENCE))?;
            socket.write_all(message.as_bytes())?;
            socket.read_to_string(&mut answer)
        });
        answer.split(' ').nth(1).map_or(0, |status| status.parse().unwrap())
    }

    fn address_for(&self, site: usize, request: &str) -> &str {
        &self.addresses[site + if request.starts_with("/v3") { 2 } else { 1 } * SITES]
    }
}
