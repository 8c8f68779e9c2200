//! The cluster's secret: what its holders can do, rotation, and revocation.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_replicator::{Bytes, NodeId, Transport};
use quorate_transport_quic::{
    Authority, CertificateInfo, ClusterSecret, INTRODUCTION_BYTES_MAX, Identity,
    IntroductionRefusal, Introductions, Secret, Subject, Validity,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::cluster::clients::Echo;
use crate::cluster::receiver::{Receiver, TIMEOUT, connected, refused};
use crate::cluster::{Cluster, TestedClient, TestedTransport, limits};

#[derive(Debug)]
struct Mirror;

impl Introductions for Mirror {
    fn answer(&self, message: &[u8]) -> Result<Bytes, IntroductionRefusal> {
        Ok(Bytes::copy_from_slice(message))
    }
}

fn secret(cluster: &Cluster, authorities: &[&Authority]) -> ClusterSecret {
    ClusterSecret::generate(cluster.id, authorities, &["a:1".into()]).unwrap()
}

fn holder(cluster: &Cluster, secret: &ClusterSecret, node: u64) -> Arc<TestedTransport> {
    start(cluster, secret.identity(NodeId::new(node), &[], Validity::days(1)).unwrap())
}

fn start(cluster: &Cluster, identity: Identity) -> Arc<TestedTransport> {
    let node = cluster.instance(identity, 1, SocketAddr::from(([127, 0, 0, 1], 0)));
    node.answer_introductions(Arc::new(Mirror));
    node.serve_clients(Arc::new(Echo::default()));
    Receiver::at(&node);
    node
}

async fn introduce(from: &TestedTransport, to: &TestedTransport) -> Result<Bytes, String> {
    from.introduce(&to.local_addr().to_string(), &[7; INTRODUCTION_BYTES_MAX], TIMEOUT)
        .await
        .map_err(|error| error.to_string())
}

/// Returns the key id of the first certificate.
fn key_id(pem: &str) -> String {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    CertificateInfo::from_der(&der).unwrap().key_id
}

test_on_protocols!(only_holders_of_the_secret_exchange_introductions);
async fn only_holders_of_the_secret_exchange_introductions() {
    let (cluster, foreign) = (Cluster::new(limits()), Cluster::new(limits()));
    let own = secret(&cluster, &[&cluster.authority]);
    let (one, newcomer) = (holder(&cluster, &own, 1), holder(&cluster, &own, 0));
    assert_eq!(introduce(&newcomer, &one).await.unwrap(), [7; INTRODUCTION_BYTES_MAX][..]);

    let stranger = holder(&foreign, &secret(&foreign, &[&foreign.authority]), 2);
    let error = introduce(&stranger, &one).await.unwrap_err();
    assert!(error.contains(&format!("has the secret of cluster {}", cluster.id)), "{error}");

    // This node has a certificate of the authority itself, such as that of a removed member.
    let by_hand = start(&cluster, cluster.identity(3));
    assert!(introduce(&one, &by_hand).await.unwrap_err().contains("without the cluster's secret"));
    assert!(introduce(&by_hand, &one).await.unwrap_err().contains("is not a peer"));
}

#[test]
fn the_secret_cannot_make_clients() {
    let (cluster, dir) = (Cluster::new(limits()), tempfile::tempdir().unwrap());
    let text = secret(&cluster, &[&cluster.authority]).text();
    let file = tempfile::NamedTempFile::new_in(&dir).unwrap();
    let issuer = &text.expose()[text.expose().find("-----BEGIN CERTIFICATE").unwrap()..];
    let issuer = issuer.split_inclusive("-----END CERTIFICATE-----\n").next().unwrap();
    std::fs::write(dir.path().join("issuer.pem"), issuer).unwrap();
    std::fs::write(&file, &text.expose()[text.expose().find("-----BEGIN").unwrap()..]).unwrap();
    let thief = Authority::load(&dir.path().join("issuer.pem"), file.path()).unwrap();
    let issued = thief.issue(&Subject::client(cluster.id, "root").unwrap(), Validity::days(1));
    let issued = issued.unwrap();
    let chain = format!("{}{issuer}", issued.certificate_pem());
    // An identity verifies its own chain as a node would, also one that lists the issuer itself.
    for trusted in [cluster.authority.certificate_pem(), issuer] {
        let error = Identity::from_pem(trusted, &chain, issued.key_pem()).unwrap_err().to_string();
        assert!(error.contains("admits only nodes"), "{error}");
    }
}

test_on_protocols!(old_and_new_keys_work_together_until_the_old_ones_are_revoked);
async fn old_and_new_keys_work_together_until_the_old_ones_are_revoked() {
    let cluster = Cluster::new(limits());
    let next = Authority::create("next", Validity::days(1)).unwrap();
    let old = secret(&cluster, &[&cluster.authority]);
    let new = secret(&cluster, &[&next, &cluster.authority]);
    let (one, two) = (holder(&cluster, &new, 1), holder(&cluster, &old, 2));
    one.add_peer(two.local_id(), two.local_addr().to_string());
    two.add_peer(one.local_id(), one.local_addr().to_string());
    connected(&one, &two).await;
    let at = one.local_addr().to_string();
    let renewed = next.issue(&Subject::client(cluster.id, "app").unwrap(), Validity::days(1));
    let renewed = TestedClient::new(renewed.unwrap().identity().unwrap(), limits()).unwrap();
    let (client, kept) = (cluster.client("app"), renewed.connect(&at).await.unwrap());
    let link = client.connect(&at).await.unwrap();

    one.revoke([key_id(old.text().expose())]);
    refused(&one, "the secret that made n2's certificate is revoked").await;
    one.revoke([key_id(cluster.authority.certificate_pem())]);
    let reason = tokio::time::timeout(TIMEOUT, link.closed()).await.unwrap();
    assert!(reason.contains("which is revoked"), "{reason}");
    one.reload_identity(new.identity(one.local_id(), &[], Validity::days(1)).unwrap()).unwrap();
    assert!(client.connect(&at).await.is_err());
    assert!(!kept.is_closed());
}

#[test]
fn a_secret_survives_editors_and_names_what_it_lacks() {
    let cluster = Cluster::new(limits());
    let text = secret(&cluster, &[&cluster.authority]).text();
    let parse = |text: &str| ClusterSecret::parse(&Secret::new(text));
    let edited = format!("\u{feff}{}", text.expose().replace('\n', "\r\n").trim_end());
    assert_eq!(parse(&edited).unwrap().founders(), ["a:1"]);
    let other = secret(&cluster, &[&cluster.authority]).text();
    let split = |text: &Secret| text.expose().find("-----BEGIN CERTIFICATE").unwrap();
    let mixed = format!("{}{}", &other.expose()[..split(&other)], &text.expose()[split(&text)..]);
    for (text, words) in [
        ("", "no certificate of a node issuer"),
        (&text.expose()[split(&text)..], "its key cannot be read"),
        (&mixed, "is unusable"),
        (&text.expose().replace("a:1", "a"), "needs a HOST:PORT"),
        (&text.expose().replace("a:1", "a:1\nfound-until: soon"), "found-until"),
    ] {
        let error = parse(text).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}
