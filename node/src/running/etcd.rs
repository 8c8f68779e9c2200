//! The etcd API of `quorate serve`, and the command `etcd-gateway`.

use std::sync::Arc;

#[cfg(not(feature = "etcd"))]
pub(crate) use absent::Gateway;
use quorate::tls::{CertificateInfo, Subject};
use quorate::{ClientConfig, Config};
#[cfg(feature = "etcd")]
pub(crate) use quorate_etcd_gateway::Gateway;
use tokio::signal::unix::SignalKind;

use crate::cli::Global;
use crate::exit::{Exit, Failure};
use crate::machine::Machine;
use crate::nodes::open::Opened;
use crate::nodes::target::{self, TargetSpec};
use crate::process::signals::signal;
use crate::running::etcd_args::EtcdGatewayArgs;
use crate::running::http::Server;
use crate::terminal::stderr::eprint_dated;

/// Checks that this program can have the etcd API, if that is configured.
pub(crate) fn check(config: &Config, machine: &Machine) -> Result<(), Failure> {
    if config.etcd.listen.is_empty() {
        return Ok(());
    } else if matches!(machine, Machine::Custom(_)) {
        return Err(Failure::usage(
            "the etcd API needs namespaces, but this program has its own state machine instead; \
             remove etcd.listen",
        ));
    }
    #[cfg(not(feature = "etcd"))]
    bind(config)?;
    Ok(())
}

/// Binds the configured address, if any.
pub(crate) fn bind(config: &Config) -> Result<Option<Gateway>, Failure> {
    let bound = (!config.etcd.listen.is_empty()).then(|| Gateway::bind(config));
    bound.transpose().map_err(Failure::usage)
}

pub(crate) fn serve(gateway: Gateway, node: &Opened) -> Result<Server, Failure> {
    gateway.serve(Arc::clone(node.standard())).map_err(Failure::usage)
}

/// Runs a gateway beside a client until SIGTERM or SIGINT.
pub(crate) async fn run(global: &Global, arguments: &EtcdGatewayArgs) -> Result<Exit, Failure> {
    let TargetSpec::Remote(settings) = TargetSpec::of(global)? else {
        return Err(Failure::usage(
            "etcd-gateway runs beside a client, and needs --connect; for the etcd API of a node, \
             set etcd.listen and run `quorate serve`",
        ));
    };
    let listen = |kind| signal(kind).map_err(Failure::service);
    let mut terminate = listen(SignalKind::terminate())?;
    let (mut interrupt, mut reload) =
        (listen(SignalKind::interrupt())?, listen(SignalKind::hangup())?);
    let config = global.config_with(arguments.settings(principal(&settings)?));
    let config = config.map_err(Failure::usage)?;
    let client = target::connect((*settings).clone()).await?;
    let served = async {
        let server = Gateway::serve_client(&config, &settings, &client).map_err(Failure::usage)?;
        eprint_dated(&format!("has the etcd API at {}\n", server.url()));
        let mut hours = tokio::time::interval(std::time::Duration::from_hours(1));
        loop {
            tokio::select! {
                _ = hours.tick() => {
                    crate::setup::certs::check_ports(&config);
                }
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
                _ = reload.recv() => match server.reload() {
                    Ok(()) => eprint_dated("reloaded its credentials\n"),
                    Err(problem) => eprint_dated(&format!("failed to reload a file: {problem}\n")),
                },
            }
        }
        server.close().await;
        Ok(Exit::Done)
    };
    let exit = served.await;
    client.close().await;
    exit
}

/// Returns the name in the client's TLS certificate, or nothing if it is that of a node.
fn principal(settings: &ClientConfig) -> Result<String, Failure> {
    let certificates = CertificateInfo::read(&settings.certificate_file).map_err(Failure::usage)?;
    Ok(match certificates.into_iter().next().and_then(|info| info.subject) {
        Some(Subject::Client { name, .. }) => name,
        _ => String::new(),
    })
}

/// A stand-in that cannot be created, so that the commands need no conditional code.
#[cfg(not(feature = "etcd"))]
pub(crate) mod absent {
    use std::sync::Arc;

    use quorate::{Client, ClientConfig, Config, Node};

    use crate::running::http::Server;

    pub(crate) const ABSENT: &str = "this program has no etcd API; build it with `--features etcd`";

    pub(crate) enum Gateway {}

    impl Gateway {
        pub(crate) fn bind(_: &Config) -> Result<Self, &'static str> {
            Err(ABSENT)
        }

        pub(crate) fn serve(self, _: Arc<Node>) -> Result<Server, &'static str> {
            match self {}
        }

        pub(crate) fn serve_client(
            _: &Config,
            _: &ClientConfig,
            _: &Client,
        ) -> Result<Server, &'static str> {
            Err(ABSENT)
        }
    }
}
