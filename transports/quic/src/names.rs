//! Looks up host names, so that a slow name server delays only the first connection to each.
//!
//! A lookup continues even if the dial that started it times out. Later dials use the last answer
//! unless a new one comes soon. An outdated address is harmless, because TLS identifies the other
//! end.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a dial waits for a new answer, if there is an earlier one.
const PATIENCE: Duration = Duration::from_millis(200);

/// How long a starting node waits to learn which kind of socket it needs.
const START_PATIENCE: Duration = Duration::from_secs(12);

/// The number of names whose answers are kept.
const NAMES_MAX: usize = 1024;

/// Why a `host:port` cannot be dialled. The message is a phrase to append to the address.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum AddressError {
    /// The lookup failed. The `Arc` lets all waiting dials share the error.
    #[error("cannot be found: {0}; write it as host:port")]
    Lookup(Arc<io::Error>),
    #[error("has no address; check the name")]
    Empty,
    /// The name has no address of the IP version of `local`, the address that this node listens on.
    #[error(
        "has no {} address, and this node listens on {local}; listen on [::] to reach both",
        if .local.is_ipv4() { "IPv4" } else { "IPv6" }
    )]
    OtherFamily { local: SocketAddr },
}

/// The result of looking up one `host:port`.
type Answer = Result<Vec<SocketAddr>, AddressError>;

/// The cached DNS lookup of one `host:port`.
#[derive(Default)]
struct Name {
    /// The answer that dials use, or `None` before the first lookup has ended.
    last: Option<Answer>,
    /// Whether a lookup is in flight.
    is_asked: bool,
}

/// Returns the cache of lookups. It is global to the process, like the system's resolver.
fn names() -> MutexGuard<'static, BTreeMap<String, watch::Sender<Name>>> {
    static NAMES: Mutex<BTreeMap<String, watch::Sender<Name>>> = Mutex::new(BTreeMap::new());
    NAMES.lock()
}

/// Resolves `host:port` to at least one address.
pub(crate) async fn lookup(address: &str) -> Answer {
    match address.parse() {
        Ok(address) => Ok(vec![address]),
        Err(_) => lookup_with(address, |it| it.to_socket_addrs().map(Vec::from_iter)).await,
    }
}

async fn lookup_with(
    address: &str,
    resolve: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> Answer {
    let name = {
        let mut names = names();
        if names.len() >= NAMES_MAX && !names.contains_key(address) {
            names.pop_first();
        }
        names.entry(address.into()).or_default().clone()
    };
    if name.send_if_modified(|name| !std::mem::replace(&mut name.is_asked, true)) {
        let (asked, address) = (name.clone(), address.to_owned());
        // Use a detached thread, because a blocking task would delay the runtime's shutdown.
        let ask = move || answer(&asked, resolve(&address));
        if let Err(error) = std::thread::Builder::new().name("quorate-lookup".into()).spawn(ask) {
            answer(&name, Err(error));
        }
    }
    let patience = if matches!(name.borrow().last, Some(Ok(_))) { PATIENCE } else { Duration::MAX };
    drop(timeout(patience, name.subscribe().wait_for(|name| !name.is_asked)).await);
    name.borrow().last.clone().expect("only a name with an answer has a timeout")
}

fn answer(name: &watch::Sender<Name>, found: io::Result<Vec<SocketAddr>>) {
    let last = Some(match found {
        Ok(found) if found.is_empty() => Err(AddressError::Empty),
        found => found.map_err(|error| AddressError::Lookup(Arc::new(error))),
    });
    name.send_replace(Name { last, is_asked: false });
}

/// Returns the cause of a dial's timeout, if the name server is to blame.
pub(crate) fn delay(address: &str) -> Option<&'static str> {
    let is_known = matches!(names().get(address)?.borrow().last, Some(Ok(_)));
    (!is_known).then_some("the name server has not answered for it yet")
}

/// Returns whether a socket needs IPv6 to reach these `host:port`s, or may need it later.
pub async fn need_ipv6(addresses: &BTreeSet<String>) -> bool {
    let lookups = addresses.iter().map(|it| timeout(START_PATIENCE, lookup(it)));
    let found = Vec::from_iter(join_all(lookups).await.into_iter().flatten().flatten());
    match found.is_empty() {
        true => !addresses.is_empty() && ipv6_socket_reaches_ipv4(),
        false => found.iter().any(|of_name| of_name.iter().all(SocketAddr::is_ipv6)),
    }
}

fn ipv6_socket_reaches_ipv4() -> bool {
    // Connecting sends nothing. The port is that of the discard service.
    let loopback = (Ipv4Addr::LOCALHOST.to_ipv6_mapped(), 9);
    UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).and_then(|it| it.connect(loopback)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn socket_has_both_families_while_no_name_resolves() {
        let needs =
            async |all: &[&str]| need_ipv6(&all.iter().map(|it| (*it).into()).collect()).await;
        // Without a port, the lookup fails before it asks a name server.
        assert_eq!(needs(&["late"]).await, ipv6_socket_reaches_ipv4());
        assert!(!needs(&["late", "127.0.0.1:1"]).await && !needs(&[]).await);
        assert!(needs(&["[::1]:1", "127.0.0.1:1"]).await);
    }

    #[tokio::test]
    async fn slow_answer_serves_the_next_dials() {
        let (name, at) = ("slow.test:1", vec![SocketAddr::from(([127, 0, 0, 1], 1))]);
        let ask = || {
            let (server, answers) = std::sync::mpsc::channel();
            (server, lookup_with(name, move |_| answers.recv().map_err(io::Error::other)))
        };
        let (server, first) = ask();
        assert!(timeout(Duration::ZERO, first).await.is_err() && delay(name).is_some());
        server.send(at.clone()).unwrap();
        let [(_silent, second), (_silent_too, third)] = [ask(), ask()];
        let answers = (second.await.unwrap(), third.await.unwrap());
        assert_eq!((answers, delay(name)), ((at.clone(), at), None));
    }
}
