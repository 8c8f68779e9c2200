//! TLS certificates and keys: issuing, storage, validation, renewal, and error messages.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_replicator::{ClusterId, NodeId, PeerState, Transport};
use quorate_transport_quic::{
    Authority, CredentialError, Identity, NetworkConfig, NetworkError, Secret, Subject, Validity,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::cluster::clients::{Echo, joined};
use crate::cluster::receiver::{Receiver, connected, explained, refused, until};
use crate::cluster::{Cluster, TestedTransport, limits, told};

fn node(number: u64) -> Subject {
    Subject::node(ClusterId::new([3; 16]), NodeId::new(number))
}

/// From `from` to `to` seconds from now.
fn seconds(from: i64, to: i64) -> Validity {
    let at = |seconds: i64| {
        let span = Duration::from_secs(seconds.unsigned_abs());
        if seconds < 0 { SystemTime::now() - span } else { SystemTime::now() + span }
    };
    Validity { not_before: at(from), not_after: at(to) }
}

#[test]
fn saved_authority_loads_and_issues_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let authority = Authority::create("saved", Validity::days(10)).unwrap();
    authority.save(&path("ca.pem"), &path("ca.key")).unwrap();
    let loaded = Authority::load(&path("ca.pem"), &path("ca.key")).unwrap();
    for (number, authority) in [(1, &authority), (2, &loaded)] {
        let issued = authority.issue(&node(number), Validity::days(1)).unwrap();
        let (pem, key) = (path(&format!("{number}.pem")), path(&format!("{number}.key")));
        issued.save(&pem, &key).unwrap();
        let identity = Identity::load(&path("ca.pem"), &pem, &key).unwrap();
        assert_eq!(identity.node(), Some(NodeId::new(number)));
        let left = identity.expiry().left(SystemTime::now());
        assert!(
            left > Duration::from_secs(23 * 60 * 60) && left <= Duration::from_secs(24 * 60 * 60)
        );
        // Existing files are not overwritten.
        assert!(matches!(issued.save(&pem, &key), Err(CredentialError::File { .. })));
    }
}

#[cfg(unix)]
#[test]
fn a_key_that_others_may_read_is_refused() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let authority = Authority::create("strict", Validity::days(1)).unwrap();
    authority.save(&path("ca.pem"), &path("ca.key")).unwrap();
    let issued = authority.issue(&node(1), Validity::days(1)).unwrap();
    issued.save(&path("1.pem"), &path("1.key")).unwrap();
    let mode = |name: &str| std::fs::metadata(path(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("ca.key"), mode("1.key")), (0o600, 0o600));
    for loose in [0o644, 0o650, 0o604, 0o660, 0o610] {
        std::fs::set_permissions(path("1.key"), PermissionsExt::from_mode(loose)).unwrap();
        let error = Identity::load(&path("ca.pem"), &path("1.pem"), &path("1.key")).unwrap_err();
        assert!(
            matches!(error, CredentialError::KeyReadable { mode, .. } if mode == loose),
            "{error}"
        );
        assert!(error.to_string().contains("chmod 600"), "{error}");
    }
    for strict in [0o600, 0o400] {
        std::fs::set_permissions(path("1.key"), PermissionsExt::from_mode(strict)).unwrap();
        Identity::load(&path("ca.pem"), &path("1.pem"), &path("1.key")).unwrap();
    }
    std::fs::set_permissions(path("ca.key"), PermissionsExt::from_mode(0o644)).unwrap();
    let error = Authority::load(&path("ca.pem"), &path("ca.key")).unwrap_err();
    assert!(matches!(error, CredentialError::KeyReadable { .. }), "{error}");
}

#[cfg(unix)]
#[test]
fn group_may_read_tls_keys_only_if_root_owns_them() {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt, chown};
    let dir = tempfile::tempdir().unwrap();
    let [ca, ca_key, pem, key] =
        ["ca.pem", "ca.key", "1.pem", "1.key"].map(|name| dir.path().join(name));
    let authority = Authority::create("secret", Validity::days(1)).unwrap();
    authority.save(&ca, &ca_key).unwrap();
    authority.issue(&node(1), Validity::days(1)).unwrap().save(&pem, &key).unwrap();
    for file in [&ca_key, &key] {
        std::fs::set_permissions(file, PermissionsExt::from_mode(0o440)).unwrap();
    }
    let errors = || [Authority::load(&ca, &ca_key).err(), Identity::load(&ca, &pem, &key).err()];
    if key.metadata().unwrap().uid() == 0 {
        assert_eq!(errors(), [None, None]);
        // Root cannot give files away in every container.
        if [&ca_key, &key].iter().any(|file| chown(file, Some(1000), None).is_err()) {
            return;
        }
    }
    for error in errors() {
        assert!(
            matches!(error, Some(CredentialError::KeyReadable { mode: 0o440, .. })),
            "{error:?}"
        );
    }
}

#[test]
fn mismatched_credentials_are_refused_with_reason() {
    let authority = Authority::create("one", Validity::days(1)).unwrap();
    let other = Authority::create("two", Validity::days(1)).unwrap();
    let issue = |authority: &Authority, validity| authority.issue(&node(1), validity).unwrap();
    let (first, second) =
        (issue(&authority, Validity::days(1)), issue(&authority, Validity::days(1)));
    let ca = authority.certificate_pem();
    let refused = |ca: &str, pem: &str, key: &Secret| {
        Identity::from_pem(ca, pem, key).unwrap_err().to_string()
    };

    let text = refused(ca, first.certificate_pem(), second.key_pem());
    assert!(text.contains("the private key does not match"), "{text}");
    let text = refused(other.certificate_pem(), first.certificate_pem(), first.key_pem());
    assert!(text.contains("signed by another CA"), "{text}");
    assert!(text.contains("CN=quorate authority one, expected CN=quorate authority two"), "{text}");
    for (validity, expected) in
        [(seconds(-100, -10), "expired"), (seconds(100, 200), "compare the clocks")]
    {
        let issued = issue(&authority, validity);
        let text = refused(ca, issued.certificate_pem(), issued.key_pem());
        assert!(text.contains(expected), "{text}");
    }
    let text = refused("", first.certificate_pem(), first.key_pem());
    assert!(text.contains("BEGIN CERTIFICATE"), "{text}");
    let text = refused(ca, ca, first.key_pem());
    assert!(text.contains("does not name one node or client"), "{text}");
}

#[test]
fn an_authority_that_has_expired_is_trusted_no_more() {
    let old = Authority::create("old", seconds(-100, -10)).unwrap();
    let issued = old.issue(&node(1), Validity::days(1)).unwrap();
    let trusting = |authorities: &str| {
        Identity::from_pem(authorities, issued.certificate_pem(), issued.key_pem())
    };
    let new = Authority::create("new", Validity::days(1)).unwrap();
    let both = format!("{}{}", old.certificate_pem(), new.certificate_pem());
    for authorities in [old.certificate_pem(), &both] {
        let text = trusting(authorities).unwrap_err().to_string();
        let expected = "n1's certificate is signed by CN=quorate authority old, which expired";
        assert!(text.contains(expected), "{text}");
    }
    let issued = new.issue(&node(1), Validity::days(1)).unwrap();
    Identity::from_pem(&both, issued.certificate_pem(), issued.key_pem()).unwrap();
}

#[test]
fn keys_are_never_shown() {
    let authority = Authority::create("quiet", Validity::days(1)).unwrap();
    let issued = authority.issue(&node(1), Validity::days(1)).unwrap();
    let identity = issued.identity().unwrap();
    let shown = format!("{authority:?} {issued:?} {identity:?} {:?}", issued.key_pem());
    for secret in [authority.key_pem(), issued.key_pem().clone()] {
        let lines = secret.expose().lines().filter(|line| !line.starts_with("-----"));
        for line in lines {
            assert!(!shown.contains(line), "a key is shown in {shown}");
        }
    }
    assert!(!shown.contains("PRIVATE KEY"), "{shown}");
}

test_on_protocols!(a_node_needs_its_own_certificate);
async fn a_node_needs_its_own_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let authority = Authority::create("own", Validity::days(1)).unwrap();
    authority.save(&path("ca.pem"), &path("ca.key")).unwrap();
    authority
        .issue(&node(1), Validity::days(1))
        .unwrap()
        .save(&path("1.pem"), &path("1.key"))
        .unwrap();
    let mut config = NetworkConfig::listening("127.0.0.1:0".parse().unwrap());
    config.authority_file = path("ca.pem");
    config.certificate_file = path("1.pem");
    config.key_file = path("1.key");
    let error = TestedTransport::open(NodeId::new(2), 1, config.clone()).unwrap_err();
    assert!(matches!(error, NetworkError::AnotherNode { .. }), "{error}");
    let transport = TestedTransport::open(NodeId::new(1), 1, config).unwrap();
    transport.reload().unwrap();
    transport.close().await;

    let client = Subject::client(ClusterId::new([3; 16]), "ops").unwrap();
    let client = authority.issue(&client, Validity::days(1)).unwrap().identity().unwrap();
    let config = NetworkConfig::listening("127.0.0.1:0".parse().unwrap());
    let error = TestedTransport::bind(client, 1, config).unwrap_err();
    assert!(error.to_string().contains("a node needs a node certificate"), "{error}");
}

test_on_protocols!(a_foreign_authority_is_explained_at_both_ends);
async fn a_foreign_authority_is_explained_at_both_ends() {
    let cluster = Cluster::new(limits());
    let foreign = Authority::create("foreign", Validity::days(1)).unwrap();
    let issued =
        foreign.issue(&Subject::node(cluster.id, NodeId::new(2)), Validity::days(1)).unwrap();
    // Node 2 trusts this cluster too, so that handshakes in both directions reach its certificate.
    let both = format!("{}{}", foreign.certificate_pem(), cluster.authority.certificate_pem());
    let foreigner = Identity::from_pem(&both, issued.certificate_pem(), issued.key_pem()).unwrap();
    let mut config = NetworkConfig::listening("127.0.0.1:0".parse().unwrap());
    config.limits = limits();
    let one = cluster.node(1, 1);
    let two = TestedTransport::bind(foreigner, 1, config).unwrap();
    one.add_peer(NodeId::new(2), two.local_addr().to_string());
    two.add_peer(NodeId::new(1), one.local_addr().to_string());
    let _receivers = (Receiver::at(&one), Receiver::at(&two));
    let text = "n2's certificate is signed by another CA: its issuer is CN=quorate authority \
        foreign, expected CN=quorate authority test";
    explained(&one, 2, text).await;
    refused(&one, text).await;
    explained(&two, 1, "refused this node's certificate").await;
    explained(&two, 1, told(text)).await;
    one.close().await;
    two.close().await;
}

test_on_protocols!(listed_intermediate_is_trusted_but_neither_its_root_nor_its_sibling);
async fn listed_intermediate_is_trusted_but_neither_its_root_nor_its_sibling() {
    let params = |name: &str| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params
    };
    let new_key = || rcgen::KeyPair::generate().unwrap();
    let root = rcgen::CertifiedIssuer::self_signed(params("root"), new_key()).unwrap();
    let [ours, sibling] = ["ours", "sibling"].map(|name| {
        let issuer = rcgen::CertifiedIssuer::signed_by(params(name), new_key(), &root).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let mut key = tempfile::NamedTempFile::new_in(&directory).unwrap();
        std::io::Write::write_all(&mut key, issuer.key().serialize_pem().as_bytes()).unwrap();
        std::fs::write(directory.path().join("ca.pem"), issuer.pem()).unwrap();
        Authority::load(&directory.path().join("ca.pem"), key.path()).unwrap()
    });
    // Each node presents its whole chain, as other issuers deliver it.
    let identity = |number, signer: &Authority, trusted: &str| {
        let issued = signer.issue(&node(number), Validity::days(1)).unwrap();
        let chain = [issued.certificate_pem(), signer.certificate_pem(), &root.pem()].concat();
        Identity::from_pem(trusted, &chain, issued.key_pem())
    };
    let text = identity(1, &ours, &root.pem()).unwrap_err().to_string();
    assert!(text.contains("its issuer is CN=ours, expected CN=root"), "{text}");
    assert!(text.contains("list its issuer in authority_file"), "{text}");

    let both = [ours.certificate_pem(), sibling.certificate_pem()].concat();
    let listed = ours.certificate_pem();
    let nodes = [(1, &ours, listed), (2, &ours, listed), (3, &sibling, &*both)].map(|it| {
        let mut config = NetworkConfig::listening("127.0.0.1:0".parse().unwrap());
        config.limits = limits();
        TestedTransport::bind(identity(it.0, it.1, it.2).unwrap(), 1, config).unwrap()
    });
    let [one, two, three] = &nodes;
    for (from, to) in [(one, two), (two, one), (one, three), (three, one)] {
        from.add_peer(to.local_id(), to.local_addr().to_string());
    }
    let _receivers = nodes.each_ref().map(Receiver::at);
    connected(one, two).await;
    refused(one, "n3's certificate is signed by another CA: its issuer is CN=sibling").await;
    for node in nodes {
        node.close().await;
    }
}

test_on_protocols!(certificates_are_renewed_without_a_restart);
async fn certificates_are_renewed_without_a_restart() {
    let cluster = Cluster::new(limits());
    let nodes = cluster.nodes(2);
    let _receivers: Vec<_> = nodes.iter().map(|node| Receiver::at(node)).collect();
    connected(&nodes[0], &nodes[1]).await;
    let before = nodes[0].status().expiry;

    // Trust both authorities, then switch the certificates, then trust only the new authority.
    let new = Authority::create("new", Validity::days(5)).unwrap();
    let both = format!("{}{}", cluster.authority.certificate_pem(), new.certificate_pem());
    let connections = |node: &TestedTransport| node.status().peers[0].connections;
    let reload = |node: &Arc<TestedTransport>, signer: &Authority, trusted: &str| {
        let subject = Subject::node(cluster.id, node.local_id());
        let issued = signer.issue(&subject, Validity::days(3)).unwrap();
        let identity = Identity::from_pem(trusted, issued.certificate_pem(), issued.key_pem());
        node.reload_identity(identity.unwrap()).unwrap();
    };
    for (signer, trusted) in
        [(&cluster.authority, &*both), (&new, &*both), (&new, new.certificate_pem())]
    {
        let made = connections(&nodes[0]);
        for node in &nodes {
            reload(node, signer, trusted);
        }
        assert_eq!(connections(&nodes[0]), made, "the existing connection stays open");
        // A new connection uses the reloaded identity.
        nodes[0].remove_peer(NodeId::new(2));
        nodes[0].add_peer(NodeId::new(2), nodes[1].local_addr().to_string());
        until("the nodes reconnect", || connections(&nodes[1]) > made).await;
        connected(&nodes[0], &nodes[1]).await;
    }
    assert!(nodes[0].status().expiry.certificate > before.certificate, "the status shows it");

    // A node with a certificate from the old authority is refused, with a reason.
    reload(&nodes[1], &cluster.authority, &both);
    nodes[0].remove_peer(NodeId::new(2));
    nodes[0].add_peer(NodeId::new(2), nodes[1].local_addr().to_string());
    explained(&nodes[0], 2, "expected CN=quorate authority new").await;
    let stranger = Cluster::new(limits()).identity(1);
    let error = nodes[0].reload_identity(stranger).unwrap_err();
    assert!(matches!(error, NetworkError::AnotherNode { .. }), "{error}");
    for node in &nodes {
        node.close().await;
    }
}

test_on_protocols!(a_connection_ends_when_the_certificate_it_began_with_expires);
async fn a_connection_ends_when_the_certificate_it_began_with_expires() {
    let cluster = Cluster::new(limits());
    let subject = Subject::node(cluster.id, NodeId::new(1));
    // Certificates count whole seconds.
    let issued = cluster.authority.issue(&subject, seconds(-10, 3)).unwrap();
    let config = |limits| {
        let mut config = NetworkConfig::listening("127.0.0.1:0".parse().unwrap());
        config.limits = limits;
        config
    };
    let one = TestedTransport::bind(issued.identity().unwrap(), 1, config(limits())).unwrap();
    let two = cluster.node(2, 1);
    one.add_peer(NodeId::new(2), two.local_addr().to_string());
    two.add_peer(NodeId::new(1), one.local_addr().to_string());
    let _receivers = (Receiver::at(&one), Receiver::at(&two));
    connected(&one, &two).await;
    assert!(one.status().expiry.left(SystemTime::now()) <= Duration::from_secs(3));
    explained(&two, 1, "expired").await;
    assert_ne!(crate::cluster::receiver::state(&one, 2), Some(PeerState::Connected));
    one.reload_identity(cluster.identity(1)).unwrap();
    connected(&one, &two).await;
    one.close().await;
    two.close().await;
}

test_on_protocols!(removing_an_authority_ends_the_connections_of_its_peers_and_clients);
async fn removing_an_authority_ends_the_connections_of_its_peers_and_clients() {
    let cluster = Cluster::new(limits());
    let nodes = cluster.nodes(2);
    let _receivers: Vec<_> = nodes.iter().map(|node| Receiver::at(node)).collect();
    let _echo = Echo::at(&nodes[0]);
    connected(&nodes[0], &nodes[1]).await;
    let (client, link) = joined(&cluster, "ops", &nodes[0]).await;

    let new = Authority::create("new", Validity::days(1)).unwrap();
    let issued = new.issue(&Subject::node(cluster.id, NodeId::new(1)), Validity::days(1));
    nodes[0].reload_identity(issued.unwrap().identity().unwrap()).unwrap();
    refused(&nodes[0], "n2's certificate is signed by another CA").await;
    until("the client is disconnected", || nodes[0].status().clients.is_empty()).await;
    let text = link.closed().await;
    assert!(text.contains("ops's certificate is signed by another CA"), "{text}");
    client.close().await;
    for node in &nodes {
        node.close().await;
    }
}

#[test]
fn trust_in_a_connection_ends_with_its_authority() {
    let authority = Authority::create("brief", seconds(-100, 3600)).unwrap();
    let issued = authority.issue(&node(1), Validity::days(1)).unwrap();
    let der = CertificateDer::from_pem_slice(issued.certificate_pem().as_bytes()).unwrap();
    assert!(issued.identity().unwrap().trusts_for(&der).unwrap() <= Duration::from_secs(3601));
}
