//! Requests that are invalid, too large, too deep or malformed.

use bytes::Bytes;
use prost::Message as _;
use quorate_etcd_gateway::messages::*;
use tonic::Code;

use crate::harness::*;

#[tokio::test]
async fn invalid_transactions_get_the_errors_of_etcd() {
    let (_served, client) = Served::start().await;
    let delete = |key: &'static str, end: &'static str| RequestOp {
        request_delete_range: Some(DeleteRequest {
            key: key.into(),
            range_end: end.into(),
            prev_kv: false,
        }),
        ..Default::default()
    };
    let (a, nest) = (|| put_op("a", ""), |steps| txn_op(steps, Vec::new()));
    let nested = |depth| (1..depth).fold(vec![a()], |steps, _| vec![nest(steps)]);
    let (duplicate, too_many) =
        ("duplicate key given in txn request", "too many operations in txn request");
    for (steps, text) in [
        (vec![put_op("", "")], "key is not provided"),
        (vec![put_op(&"k".repeat(4089), "")], "request is too large"),
        (vec![put_op("a", vec![0; 3 << 19])], "request is too large"),
        (vec![a(), a()], duplicate),
        (vec![a(), delete("0", "b")], duplicate),
        (vec![a(), txn_op(vec![], vec![a()])], duplicate),
        (vec![nest(vec![delete("a", "")]), a()], duplicate),
        (vec![delete("a", ""); 129], too_many),
        (vec![nest(vec![delete("a", ""); 128])], too_many),
        (nested(17), too_many),
        (vec![nest(vec![nest(vec![delete("a", ""); 26]); 26]); 26], too_many),
    ] {
        assert_fails(
            client.txn(steps).await,
            Code::InvalidArgument,
            &format!("etcdserver: {text}"),
        );
    }
    for steps in [nested(16), vec![txn_op(vec![a()], vec![a()])], vec![delete("b", "c"), a()]] {
        client.txn(steps).await.unwrap();
    }
}

#[tokio::test]
async fn hostile_messages_are_refused_and_the_connection_goes_on() {
    let (served, client) = Served::start().await;
    let send = async |body: Bytes| client.open::<Empty>("KV/Txn", body.into()).await.map(drop);
    let wrap = |tag: u8, inner: Vec<u8>| {
        let mut outer = vec![tag];
        prost::encode_length_delimiter(inner.len(), &mut outer).unwrap();
        [outer, inner].concat()
    };
    let deep = (0..2000).fold(Vec::new(), |inner, _| wrap(0x12, wrap(0x22, inner)));
    assert_fails(send(framed(&deep)).await, Code::InvalidArgument, "");
    let wide = b"\x0a\x00".repeat(700_000);
    assert_fails(
        send(framed(&wrap(0x12, wrap(0x22, wide)))).await,
        Code::InvalidArgument,
        "txn request",
    );
    assert_fails(send(framed(b"\x0a\x7f")).await, Code::InvalidArgument, "buffer underflow");
    assert_fails(send(Bytes::new()).await, Code::InvalidArgument, "has no message");
    // The length alone is enough.
    assert_fails(send(b"\0\xff\xff\xff\xff"[..].into()).await, Code::ResourceExhausted, "bytes");
    assert_eq!(served.metric("failures"), 5);
    send(framed(&TxnRequest::default().encode_to_vec())).await.unwrap();
}

#[tokio::test]
async fn missing_parts_name_the_command_of_quorate() {
    let (_served, client) = Served::start().await;
    for (method, end) in [
        ("Maintenance/Snapshot", "`quorate backup`"),
        ("Cluster/MemberAdd", "`quorate member`"),
        ("Auth/UserAdd", "`quorate access`"),
        ("KV/Other", "no such method"),
    ] {
        assert_fails(client.call::<Empty>(method, Empty {}).await, Code::Unimplemented, end);
    }
}

#[test]
fn unsafe_or_useless_settings_are_refused() {
    for (settings, problem) in [
        ("etcd = { listen = 'localhost' }", "must be an IP address and a port"),
        ("etcd = { listen = '0.0.0.0:1', tls = 'off' }", "no way to authenticate"),
        ("etcd = { listen = '0.0.0.0:1', tls = 'off' }\nhttp.tokens_file = 't'", "in clear text"),
        ("etcd.namespace = 'etcd/{user}'", "only as {principal}"),
        ("etcd.namespace = '{principal}'", "is no namespace"),
        ("etcd.client_urls = ['https://a:1']", "one URL for each node"),
        ("etcd.client_names = ['a=quorate-root']", "other than quorate-root"),
        ("etcd.client_names = ['a=b']", "needs etcd.client_authority_file"),
    ] {
        let config = quorate::Config::from_toml(settings);
        let error = config
            .and_then(|it| quorate::NodeBuilder::new(it.clone()).check())
            .unwrap_err()
            .to_string();
        assert!(error.contains(problem), "{error}");
    }
}
