//! gRPC over TLS, with the certificates of the cluster and of another authority.

use std::sync::Arc;

use quorate::tls::{Authority, CertificateInfo, Issued, Subject, Validity};
use quorate::{ClusterId, Config, Node, NodeId, ShardKey};
use quorate_etcd_gateway::Gateway;
use quorate_etcd_gateway::import::{Importer, SourceOptions};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::Code;

use crate::harness::{Client, PATIENCE, assert_fails};

#[tokio::test]
async fn only_a_client_of_the_cluster_or_a_mapped_name_is_a_principal() {
    let (dir, day) = (tempfile::tempdir().unwrap(), Validity::days(1));
    let (at, cluster) = (|name| dir.path().join(name), ClusterId::new([7; 16]));
    let authority = Authority::create("test", day).unwrap();
    authority.save(&at("authority.pem"), &at("authority.key")).unwrap();
    let subject = Subject::node(cluster, NodeId::new(1));
    let own = authority.issue_for_hosts(&subject, &["localhost"], day).unwrap();
    own.save(&at("node.pem"), &at("node.key")).unwrap();
    let foreign = Authority::create("foreign", day).unwrap();
    foreign.save(&at("foreign.pem"), &at("foreign.key")).unwrap();
    let [mapped, forged] = ["api", "shop"]
        .map(|name| foreign.issue(&Subject::client(cluster, name).unwrap(), day).unwrap());
    mapped.save(&at("api.pem"), &at("api.key")).unwrap();
    let name = CertificateInfo::read(&at("api.pem")).unwrap().remove(0).common_name;
    let settings = format!(
        "[etcd]\nlisten = '127.0.0.1:0'\nnamespace = 'etcd/{{principal}}'\n\
         client_authority_file = 'foreign.pem'\nclient_names = ['{name}=kube']"
    );
    std::fs::write(at("node.toml"), format!("node.durability = 'memory'\n{settings}")).unwrap();
    let config = Config::builder().file(at("node.toml")).unwrap().build().unwrap();
    let node = Arc::new(Node::open(config.clone()).await.unwrap());
    let server = Gateway::bind(&config).unwrap().serve(Arc::clone(&node)).unwrap();

    let put_as = async |identity: Option<&Issued>| {
        let certificate = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate(authority.certificate_pem())).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls = tls.unwrap().with_root_certificates(roots);
        let mut tls = match identity {
            None => tls.with_no_client_auth(),
            Some(it) => {
                let key = PrivateKeyDer::from_pem_slice(it.key_pem().expose().as_bytes()).unwrap();
                tls.with_client_auth_cert(vec![certificate(it.certificate_pem())], key).unwrap()
            }
        };
        tls.alpn_protocols = vec![b"h2".into()];
        let socket = TcpStream::connect(server.address()).await.unwrap();
        let socket =
            TlsConnector::from(Arc::new(tls)).connect("localhost".try_into().unwrap(), socket);
        Client::over(socket.await.unwrap()).await.put("a", vec![0; 100_000]).await
    };
    for stranger in [None, Some(&own), Some(&forged)] {
        assert_fails(put_as(stranger).await, Code::InvalidArgument, "user name is empty");
    }
    let shop = authority.issue(&Subject::client(cluster, "shop").unwrap(), day).unwrap();
    assert_eq!(put_as(Some(&shop)).await.unwrap(), 2);
    assert_eq!(node.shards().namespaces("etcd", None, 9)[0].namespace(), "shop");
    assert_eq!(put_as(Some(&mapped)).await.unwrap(), 2);
    assert_eq!(node.shards().namespaces("etcd", None, 9)[0].namespace(), "kube");

    let import = async |authority, key| {
        let mut source = SourceOptions::default();
        source.url = format!("https://localhost:{}", server.address().port());
        source.authority_file = Some(at(authority));
        source.identity_files = Some((at("api.pem"), at(key)));
        let copy = ShardKey::new("etcd", "copy").unwrap();
        Importer::begin(source, node.kv().clone(), copy, PATIENCE, drop).await?.finish().await
    };
    for (authority, key, cause) in [
        ("foreign.pem", "api.key", "UnknownIssuer"),
        ("api.key", "api.key", "api.key: it has no certificate"),
        ("authority.pem", "api.pem", "api.pem: it has no key"),
        ("authority.pem", "node.key", "node.key: "),
    ] {
        let error = import(authority, key).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    assert_eq!(import("authority.pem", "api.key").await.unwrap().keys, 1);
}
