//! The server's certificate, and the certificates of clients.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::body::Body;
use quorate::plugin::Transport;
use quorate::tls::{Authority, CertificateInfo, ClusterSecret, Issued, Subject, Validity};
use quorate::{ClusterId, Config, HttpTls, NodeBuilder, NodeId};
use quorate_conformance::TransportFactory as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio_rustls::TlsConnector;

use crate::custom_transport::Factory;
use crate::harness::{Connection, Served, plain, request, rest_of, until, write_secret};

const CLUSTER: ClusterId = ClusterId::new([7; 16]);

fn authority() -> Authority {
    Authority::create("test", Validity::days(1)).unwrap()
}

fn client(authority: &Authority, cluster: ClusterId) -> Issued {
    authority.issue(&Subject::client(cluster, "ops").unwrap(), Validity::days(1)).unwrap()
}

/// Issues a node's certificate for `host`, and writes it to `NAME.pem` and `NAME.key`.
fn issue(dir: &TempDir, name: &str, authority: &Authority, host: &str) -> Issued {
    let subject = Subject::node(CLUSTER, NodeId::new(1));
    let issued = authority.issue_for_hosts(&subject, &[host], Validity::days(1)).unwrap();
    write_secret(&dir.path().join(format!("{name}.pem")), issued.certificate_pem());
    write_secret(&dir.path().join(format!("{name}.key")), issued.key_pem().expose());
    issued
}

/// Starts a node whose files are in `dir`, with further keys of `[http]`.
async fn serve(dir: &TempDir, authority: &Authority, keys: &str) -> Served {
    write_secret(&dir.path().join("authority.pem"), authority.certificate_pem());
    let file = dir.path().join("node.toml");
    let text = format!("node.durability = 'memory'\nhttp = {{ client_timeout = '1h', {keys} }}");
    write_secret(&file, &text);
    Served::with(|config| {
        let plain =
            std::mem::replace(config, Config::builder().file(file).unwrap().build().unwrap());
        assert_eq!(config.http.tls, HttpTls::On);
        (config.http.listen, config.http.tokens_file) = (plain.http.listen, plain.http.tokens_file);
    })
    .await
}

/// Returns the status of a request, or `None` if either side refuses the handshake.
async fn status(
    served: &Served,
    server: (&Authority, &'static str),
    identity: Option<&Issued>,
    headers: &[(&'static str, &str)],
) -> Option<u16> {
    let mut connection = connect(served, server, identity).await?;
    Some(connection.send(request("GET", "/v1/status", headers, "")).await.ok()?.status)
}

async fn connect(
    served: &Served,
    (trusted, host): (&Authority, &'static str),
    identity: Option<&Issued>,
) -> Option<Connection> {
    let certificate = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate(trusted.certificate_pem())).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.unwrap().with_root_certificates(roots);
    let config = match identity {
        None => config.with_no_client_auth(),
        Some(issued) => {
            let key = PrivateKeyDer::from_pem_slice(issued.key_pem().expose().as_bytes()).unwrap();
            config.with_client_auth_cert(vec![certificate(issued.certificate_pem())], key).unwrap()
        }
    };
    let connector = TlsConnector::from(Arc::new(config));
    let socket = connector.connect(host.try_into().unwrap(), served.socket().await).await.ok()?;
    Some(Connection::over(socket).await)
}

#[tokio::test]
async fn connection_ends_when_its_client_certificate_expires() {
    let (dir, ours) = (TempDir::new().unwrap(), authority());
    issue(&dir, "node", &ours, "localhost");
    let served = serve(&dir, &ours, "").await;
    let not_after = SystemTime::now() + Duration::from_millis(1500);
    let validity = Validity { not_after, ..Validity::days(1) };
    let identity = ours.issue(&Subject::client(CLUSTER, "ops").unwrap(), validity).unwrap();
    // On a slow machine the handshake comes too late, and already the first request fails.
    let connection = connect(&served, (&ours, "localhost"), Some(&identity)).await.unwrap();
    let connection = &tokio::sync::Mutex::new(connection);
    let status = || request("GET", "/v1/status", &[], "");
    until(async || connection.lock().await.send(status()).await.is_err()).await;
}

#[tokio::test]
async fn removing_an_authority_ends_the_streams_of_its_clients() {
    let (dir, old, new) = (TempDir::new().unwrap(), authority(), authority());
    issue(&dir, "node", &old, "localhost");
    let served = serve(&dir, &old, "").await;
    let identity = client(&old, CLUSTER);
    let mut connection = connect(&served, (&old, "localhost"), Some(&identity)).await.unwrap();
    let trust = |authorities: &[&Authority]| {
        let text: String = authorities.iter().map(|it| it.certificate_pem()).collect();
        write_secret(&dir.path().join("authority.pem"), &text);
        served.server.reload().unwrap();
    };
    issue(&dir, "node", &new, "localhost");
    trust(&[&new, &old]);
    let watch = request("GET", "/v1/ns/o/n/watch", &[("authorization", "")], "");
    let watch = connection.begin(watch).await.unwrap();
    assert_eq!(watch.status(), 200);
    trust(&[&new]);
    assert_eq!(rest_of(Body::new(watch.into_body())).await, None);
}

#[tokio::test]
async fn node_with_a_secret_serves_its_own_certificate_and_ends_the_streams_of_a_revoked_key() {
    let (dir, ours) = (TempDir::new().unwrap(), authority());
    // No other test gets a port below the ephemeral range while the node binds it anew.
    let mut addresses =
        (9_500 + std::process::id() % 400..).map(|port| format!("127.0.0.1:{port}"));
    let address = addresses.find(|it| std::net::UdpSocket::bind(it).is_ok()).unwrap();
    let secret =
        ClusterSecret::generate(CLUSTER, &[&ours], std::slice::from_ref(&address)).unwrap();
    let secret = secret.permit_founding(SystemTime::now() + Duration::from_secs(600));
    write_secret(&dir.path().join("secret.key"), secret.text().expose());
    let keys =
        format!("threads = 1 }}\ncluster = {{ secret_file = 'secret.key', listen = '{address}'");
    let served = serve(&dir, &ours, &keys).await;
    revoke_a_client(&served, &ours).await;
}

/// Checks that a revocation ends a client's stream and refuses only that client. Returns it.
async fn revoke_a_client(served: &Served, ours: &Authority) -> Issued {
    let (identity, server) = (client(ours, CLUSTER), (ours, "localhost"));
    let mut connection = connect(served, server, Some(&identity)).await.unwrap();
    let watch = request("GET", "/v1/ns/o/n/watch", &[("authorization", "")], "");
    let watch = connection.begin(watch).await.unwrap();
    assert_eq!(watch.status(), 200);

    let der = CertificateDer::from_pem_slice(identity.certificate_pem().as_bytes()).unwrap();
    let key_id = CertificateInfo::from_der(&der).unwrap().key_id;
    let (access, within) = (served.node.access(), Duration::from_secs(60));
    access.change(|policy| policy.revoke_key(&key_id, "ops"), within).await.unwrap();
    assert_eq!(rest_of(Body::new(watch.into_body())).await, None);
    assert_eq!(status(served, server, Some(&identity), &[]).await, None);
    let renewed = client(ours, CLUSTER);
    assert_eq!(status(served, server, Some(&renewed), &[("authorization", "")]).await, Some(200));
    identity
}

/// Starts a durable Raft node in `dir`, and does not wait until it is ready.
async fn serve_over(
    transport: Option<Arc<dyn Transport>>,
    dir: &TempDir,
    ours: &Authority,
    keys: &str,
) -> Served {
    issue(dir, "node", ours, "localhost");
    write_secret(&dir.path().join("authority.pem"), ours.certificate_pem());
    let (file, tokens) = (dir.path().join("node.toml"), TempDir::new().unwrap());
    write_secret(&file, &format!("driver.kind = 'raft'\nnode.data_dir = 'data'\n{keys}"));
    let mut config = plain(Config::builder().file(file).unwrap().build().unwrap(), &tokens);
    (config.http.tls, config.node.open_within) = (HttpTls::On, Duration::ZERO);
    (config.log.segment_bytes, config.log.spares) = (8 << 20, 1);
    let builder =
        transport.into_iter().fold(NodeBuilder::new(config.clone()), NodeBuilder::transport);
    Served::serve(builder.open().await.unwrap(), &config, tokens)
}

#[tokio::test]
async fn revocation_holds_with_a_custom_transport_and_without_any_also_after_a_restart() {
    for has_transport in [true, false] {
        let (dir, ours, mut revoked) = (TempDir::new().unwrap(), authority(), Vec::new());
        for _ in 0..2 {
            let transport = Factory.open(1).await.transports().pop().filter(|_| has_transport);
            let served = serve_over(transport, &dir, &ours, "").await;
            for earlier in &revoked {
                let answer = status(&served, (&ours, "localhost"), Some(earlier), &[]).await;
                assert_ne!(answer, Some(200));
            }
            served.node.ready(Duration::from_secs(60)).await.unwrap();
            revoked.push(revoke_a_client(&served, &ours).await);
            served.node.close().await.unwrap();
        }
    }
}

#[tokio::test]
async fn new_node_with_a_custom_transport_serves_no_client_before_it_has_caught_up() {
    let (dirs, ours) = ([(); 2].map(|()| TempDir::new().unwrap()), authority());
    let mut transports = Factory.open(2).await.transports().into_iter();
    let first = serve_over(transports.next(), &dirs[0], &ours, "node.founders = [1, 2]").await;
    let answers = async |path| {
        let mut connection = connect(&first, (&ours, "localhost"), None).await.unwrap();
        connection.send(request("GET", path, &[], "")).await.unwrap().status
    };
    assert_eq!((answers("/readyz").await, answers("/v1/status").await), (503, 503));
    let keys = "node.founders = [1, 2]\nnode.id = 2";
    let _second = serve_over(transports.next(), &dirs[1], &ours, keys).await;
    until(async || (answers("/readyz").await, answers("/v1/status").await) == (200, 200)).await;
}

#[tokio::test]
async fn only_client_certificates_of_the_cluster_authenticate() {
    let (dir, ours) = (TempDir::new().unwrap(), authority());
    let node = issue(&dir, "node", &ours, "127.0.0.1");
    let served = serve(&dir, &ours, "").await;
    let server = (&ours, "127.0.0.1");
    for (identity, expected) in [
        (Some(&client(&ours, CLUSTER)), Some(200)),
        (None, Some(401)),
        (Some(&node), Some(401)),
        (Some(&client(&ours, ClusterId::new([8; 16]))), None),
        (Some(&client(&authority(), CLUSTER)), None),
    ] {
        assert_eq!(status(&served, server, identity, &[("authorization", "")]).await, expected);
    }
    assert_eq!(status(&served, server, None, &[]).await, Some(200), "a token suffices");

    let clear = served.connect().await.send(request("GET", "/v1/status", &[], "")).await.unwrap();
    assert!(clear.error(400, "invalid")["message"].as_str().unwrap().contains("https://"));
}

#[tokio::test]
async fn reload_presents_the_renewed_certificate() {
    let (dir, ours) = (TempDir::new().unwrap(), authority());
    issue(&dir, "node", &ours, "old.example");
    let served = serve(&dir, &ours, "").await;
    issue(&dir, "node", &ours, "new.example");
    assert_eq!(status(&served, (&ours, "new.example"), None, &[]).await, None);
    served.server.reload().unwrap();
    assert_eq!(status(&served, (&ours, "new.example"), None, &[]).await, Some(200));

    // A broken key keeps the certificate in use, and does not keep a token from being revoked.
    write_secret(&dir.path().join("node.key"), "broken");
    write_secret(&served.dir.path().join("tokens"), "");
    served.server.reload().unwrap_err();
    assert_eq!(status(&served, (&ours, "new.example"), None, &[]).await, Some(401));
}

#[tokio::test]
async fn certificate_of_another_authority_does_not_change_which_clients_are_trusted() {
    let (dir, ours, public) = (TempDir::new().unwrap(), authority(), authority());
    issue(&dir, "node", &ours, "localhost");
    issue(&dir, "web", &public, "db.example");
    let served = serve(&dir, &ours, "certificate_file = 'web.pem', key_file = 'web.key'").await;
    for (issuer, expected) in [(&ours, Some(200)), (&public, None)] {
        let (identity, no_token) = (client(issuer, CLUSTER), [("authorization", "")]);
        let found = status(&served, (&public, "db.example"), Some(&identity), &no_token).await;
        assert_eq!(found, expected);
    }
}
