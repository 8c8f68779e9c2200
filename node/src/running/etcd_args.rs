//! The options of `quorate etcd-gateway` and `quorate etcd-import`.

use std::path::PathBuf;

use clap::Args;
use quorate::ShardKey;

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

#[derive(Debug, Args)]
pub(crate) struct EtcdImportArgs {
    /// One member of the etcd cluster, such as https://old:2379
    #[arg(value_name = "URL", required_unless_present = "abort")]
    #[allow(rustdoc::bare_urls, reason = "the comment is a help text")]
    pub(crate) source: Option<String>,
    /// The namespace that gets the keys
    #[arg(long, value_name = "ORG/NS", default_value = "etcd/default", value_parser = ShardKey::parse)]
    pub(crate) namespace: ShardKey,
    /// Copy the remaining changes, compare both sides, and open the keys to clients
    ///
    /// Stop all writers of the old etcd first.
    #[arg(long)]
    pub(crate) finish: bool,
    /// Remove an unfinished import
    #[arg(long, conflicts_with = "finish")]
    pub(crate) abort: bool,
    /// The CA certificate with which to verify the etcd member
    #[arg(long, value_name = "FILE")]
    pub(crate) cacert: Option<PathBuf>,
    /// The client certificate to present to the etcd member
    #[arg(long, value_name = "FILE", requires_all = ["key", "cacert"])]
    pub(crate) cert: Option<PathBuf>,
    /// The private key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(crate) key: Option<PathBuf>,
    /// An etcd user that may read all keys; set the password in ETCDCTL_PASSWORD
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
}
