//! The options of `quorate etcd-gateway`.

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct EtcdGatewayArgs {
    /// The address for etcd clients, such as 127.0.0.1:2379 [default: etcd.listen]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<String>,
    /// The namespace that holds the keys [default: etcd.namespace, or etcd/default]
    #[arg(long, value_name = "ORG/NS")]
    namespace: Option<String>,
    /// Use no TLS, and give every program that reaches the address the rights of this client
    #[arg(long)]
    open: bool,
}

impl EtcdGatewayArgs {
    /// Returns the name, the configuration key and the value of each flag that is given.
    pub(crate) fn settings(&self, principal: String) -> Vec<(&'static str, &'static str, String)> {
        let flags = [
            ("--listen", "etcd.listen", self.listen.clone()),
            ("--namespace", "etcd.namespace", self.namespace.clone()),
            ("--open", "etcd.tls", self.open.then(|| "off".into())),
            ("--open", "etcd.anonymous_principal", self.open.then_some(principal)),
        ];
        flags.into_iter().filter_map(|(flag, key, value)| Some((flag, key, value?))).collect()
    }
}
