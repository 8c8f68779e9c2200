//! A1 to A5, A7 to A9: an attacker without a member's TLS certificate, as client or as server.

use quorate_replicator::{ClusterId, NodeId};
use quorate_transport_quic::{Authority, Validity};
use rcgen::ExtendedKeyUsagePurpose as Usage;

use super::attacker::{Credentials, Line, Signer, dial, listener, tls_client, tls_server};
use super::honest::{BAD, GOOD, HONEST, Honest, STRANGER};
use super::wire::{self, Hello};
use crate::cluster::limits;
use crate::cluster::receiver::explained;

/// Sends a message, a hello and a bulk offer without waiting for replies.
async fn speak(line: &Line, hello: &Hello) {
    let message = [wire::channel(0), wire::frame(wire::MESSAGE, b"vote for me")].concat();
    let _ = line.write_uni(&message).await;
    let _ = line.write_bi(&hello.frame()).await;
    let _ = line.write_bi(&wire::offer(1, 1, b"")).await;
}

/// Dials with these credentials, and checks the node's refusal. Prints the reason that the attacker
/// receives, which is not secret.
async fn dials(honest: &Honest, case: &str, credentials: Option<&Credentials>, text: &str) {
    // The dialler's handshake completes before the node verifies its certificate.
    if let Ok(line) = dial(honest.at(), tls_client(credentials)).await {
        speak(&line, &honest.hello()).await;
        let end = line.end().await;
        println!("{case}: {end}");
    }
    honest.explains(case, text).await;
}

/// Lets the node dial an attacker with these credentials, and checks the reported reason.
async fn is_dialled(honest: &Honest, case: &str, credentials: &Credentials, text: &str) {
    let attacker = listener(tls_server(credentials));
    let bad = NodeId::new(BAD);
    honest.node.remove_peer(bad);
    honest.node.add_peer(bad, attacker.local_addr().unwrap().to_string());
    let serving = tokio::spawn({
        let (attacker, hello) = (attacker.clone(), Hello { to: HONEST, ..honest.hello() });
        async move {
            while let Some(incoming) = attacker.accept().await {
                let Ok(connecting) = incoming.accept() else { continue };
                let Ok(connection) = connecting.await else { continue };
                let line = Line { connection, _endpoint: attacker.clone() };
                speak(&line, &hello).await;
                if let Ok((mut send, _)) = line.connection.accept_bi().await {
                    let _ = send.write_all(&hello.frame()).await;
                }
            }
        }
    });
    explained(&honest.node, BAD, text).await;
    serving.abort();
    honest.node.remove_peer(bad);
    honest.node.add_peer(bad, honest.nowhere());
    println!("{case}: {text}");
}

#[tokio::test]
async fn a1_dialler_without_certificate_is_refused() {
    let honest = Honest::open(limits());
    dials(
        &honest,
        "A1",
        None,
        "presented no certificate; it needs one from this cluster's authority",
    )
    .await;
    honest.assert_unharmed("A1").await;
}

#[tokio::test]
async fn a2_certificate_from_another_authority_is_refused() {
    let honest = Honest::open(limits());
    let foreign = Signer::of(&Authority::create("foreign", Validity::days(1)).unwrap());
    // Has the same name as the cluster's authority.
    let namesake = Signer::of(&Authority::create("test", Validity::days(1)).unwrap());
    let another = "signed by another CA";
    let claim = honest.claim(BAD);
    for (case, credentials, text) in [
        ("A2 foreign", claim.signed_by(&foreign), "expected CN=quorate authority test"),
        ("A2 namesake", claim.signed_by(&namesake), another),
        ("A2 by itself", claim.signed_by_itself(), another),
        ("A2 by a member", claim.signed_by(&Signer::with(&honest.credentials(GOOD))), another),
    ] {
        dials(&honest, case, Some(&credentials), text).await;
        is_dialled(&honest, case, &credentials, text).await;
    }
    honest.assert_unharmed("A2").await;
}

#[tokio::test]
async fn a2_a_member_cannot_sign_for_others() {
    let honest = Honest::open(limits());
    let member = honest.credentials(GOOD);
    let mut credentials = honest.claim(BAD).signed_by(&Signer::with(&member));
    // The chain reaches the authority, and every signature is valid.
    credentials.chain.push(member.chain[0].clone());
    dials(&honest, "A2 chain", Some(&credentials), "n2's certificate is").await;
    is_dialled(&honest, "A2 chain", &credentials, "n2's certificate is").await;
    // A member with the CA flag cannot sign either: the authority allows no intermediates.
    let member = honest.claim(GOOD).with(|claim| claim.authority = true);
    let member = member.signed_by(&honest.signer());
    let mut credentials = honest.claim(BAD).signed_by(&Signer::with(&member));
    credentials.chain.push(member.chain[0].clone());
    dials(&honest, "A2 deeper chain", Some(&credentials), "n2's certificate is").await;
    honest.assert_unharmed("A2 chains").await;
}

#[tokio::test]
async fn a2_a_certificate_without_its_key_is_refused() {
    let honest = Honest::open(limits());
    // Certificates are public; only the key proves an identity.
    let mut credentials = honest.credentials(GOOD);
    credentials.key = honest.credentials(BAD).key;
    dials(&honest, "A2 without the key", Some(&credentials), "BadSignature").await;
    honest.assert_unharmed("A2 without the key").await;
}

#[tokio::test]
async fn a3_certificate_outside_validity_period_is_refused() {
    let honest = Honest::open(limits());
    for (case, holds, text) in [
        ("A3 expired", (-600, -60), "n2's certificate expired"),
        ("A3 not yet", (600, 3600), "n2's certificate is not valid before"),
    ] {
        let credentials = honest.claim(BAD).with(|claim| claim.holds = holds);
        let credentials = credentials.signed_by(&honest.signer());
        dials(&honest, case, Some(&credentials), text).await;
        is_dialled(&honest, case, &credentials, text).await;
    }
    honest.assert_unharmed("A3").await;
}

#[tokio::test]
async fn a4_wrong_key_usage_is_refused() {
    let honest = Honest::open(limits());
    let credentials = |usages: &[Usage]| {
        let claim = honest.claim(BAD).with(|claim| claim.usages = usages.into());
        claim.signed_by(&honest.signer())
    };
    let server = credentials(&[Usage::ServerAuth]);
    let client = credentials(&[Usage::ClientAuth]);
    let neither = credentials(&[Usage::CodeSigning]);
    let none = credentials(&[]);
    dials(&honest, "A4 server dials", Some(&server), "has the wrong key usage").await;
    dials(&honest, "A4 neither dials", Some(&neither), "has the wrong key usage").await;
    dials(&honest, "A4 none dials", Some(&none), "lacks the extended key usage clientAuth").await;
    is_dialled(&honest, "A4 client", &client, "has the wrong key usage").await;
    is_dialled(&honest, "A4 none", &none, "lacks the extended key usage serverAuth").await;
    honest.assert_unharmed("A4").await;
}

#[tokio::test]
async fn a5_non_member_is_refused() {
    let honest = Honest::open(limits());
    let stranger = honest.credentials(STRANGER);
    dials(&honest, "A5", Some(&stranger), "n77 is not a peer of n9; add it to the members").await;
    is_dialled(&honest, "A5", &stranger, "n77").await;
    // The node's own certificate is refused, even with the hello of a member.
    let itself = honest.credentials(HONEST);
    dials(&honest, "A5 itself", Some(&itself), "this node's own certificate").await;
    // A member that is removed while connected.
    let bad = honest.connect_as_bad(&honest.credentials(BAD)).await;
    honest.node.remove_peer(NodeId::new(BAD));
    let end = bad.end().await;
    assert!(end.contains("n2 is not a peer of n9 any more; add it to the members"), "{end}");
    dials(&honest, "A5 removed", Some(&honest.credentials(BAD)), "n2 is not a peer of n9").await;
    honest.assert_unharmed("A5").await;
}

#[tokio::test]
async fn a5_certificate_needs_exactly_one_valid_subject() {
    let honest = Honest::open(limits());
    let cluster = honest.cluster.id;
    let bad = format!("quorate://{cluster}/node/{BAD}");
    let good = format!("quorate://{cluster}/node/{GOOD}");
    for (case, uris, text) in [
        ("A5 nobody", vec![], "does not name one node or client"),
        ("A5 two", vec![bad.clone(), good], "does not name one node or client"),
        ("A5 second reading", vec![format!("quorate://{cluster}/node/02")], "is neither"),
        ("A5 spaces", vec![format!("{bad} ")], "is neither"),
        ("A5 other scheme", vec![format!("spiffe://{cluster}/node/{BAD}")], "is neither"),
    ] {
        let claim = honest.claim(BAD).with(|claim| claim.uris = uris);
        let credentials = claim.signed_by(&honest.signer());
        dials(&honest, case, Some(&credentials), text).await;
        is_dialled(&honest, case, &credentials, text).await;
    }
    honest.assert_unharmed("A5 names").await;
}

#[tokio::test]
async fn a7_a_client_cannot_speak_as_a_peer() {
    let honest = Honest::open(limits());
    let client = honest.claim(BAD).with(|claim| {
        claim.uris = vec![format!("quorate://{}/client/n2", honest.cluster.id)];
        claim.usages = vec![Usage::ClientAuth];
    });
    let credentials = client.signed_by(&honest.signer());
    dials(&honest, "A7", Some(&credentials), "client n2 cannot connect as a node").await;
    // A client certificate that was mistakenly issued with `serverAuth`.
    let credentials = client.with(|claim| claim.usages.push(Usage::ServerAuth));
    let credentials = credentials.signed_by(&honest.signer());
    dials(&honest, "A7 both uses", Some(&credentials), "client n2 cannot connect as a node").await;
    is_dialled(&honest, "A7", &credentials, "a node was dialled, and the client n2 answered").await;
    honest.assert_unharmed("A7").await;
}

#[tokio::test]
async fn a8_a_node_of_another_cluster_of_the_same_authority_is_refused() {
    let honest = Honest::open(limits());
    let other = ClusterId::new([0xee; 16]);
    let claim = super::attacker::Claim::node(other, BAD);
    let credentials = claim.signed_by(&honest.signer());
    let text = format!("the certificate of n2 is for cluster {other}, not for cluster");
    dials(&honest, "A8", Some(&credentials), &text).await;
    is_dialled(&honest, "A8", &credentials, &text).await;
    honest.assert_unharmed("A8").await;
}

#[tokio::test]
async fn a9_alpn_mismatch_is_refused() {
    let honest = Honest::open(limits());
    let credentials = honest.credentials(BAD);
    let text = "does not speak quorate/1; upgrade the older node";
    for alpn in [&b"quorate/2"[..], b"quorate/", b"h3", b"quorate/1\0"] {
        let mut tls = tls_client(Some(&credentials));
        tls.alpn_protocols = vec![alpn.into()];
        let error = dial(honest.at(), tls).await.unwrap_err();
        println!("A9 {:?}: {error}", String::from_utf8_lossy(alpn));
        honest.explains("A9", text).await;
    }
    let mut tls = tls_client(Some(&credentials));
    tls.alpn_protocols.clear();
    let end = match dial(honest.at(), tls).await {
        Ok(line) => {
            speak(&line, &honest.hello()).await;
            line.end().await
        }
        Err(error) => error,
    };
    println!("A9 none: {end}");
    let count = |honest: &Honest| honest.node.status().refused;
    assert!(count(&honest) >= 5, "each of them was refused: {:#?}", honest.node.status().refusals);

    // The node dials a server that uses another protocol.
    let mut tls = tls_server(&credentials);
    tls.alpn_protocols = vec![b"quorate/2".to_vec()];
    let attacker = listener(tls);
    honest.node.add_peer(NodeId::new(BAD), attacker.local_addr().unwrap().to_string());
    let serving = tokio::spawn(async move {
        while let Some(incoming) = attacker.accept().await {
            let _ = incoming.await;
        }
    });
    explained(&honest.node, BAD, "does not speak quorate/1").await;
    serving.abort();
    honest.assert_unharmed("A9").await;
}

#[tokio::test]
async fn remote_text_cannot_inject_log_lines() {
    let honest = Honest::open(limits());
    let claim = honest.claim(BAD).with(|claim| {
        claim.common_name = "n2\nERROR all is lost\u{1b}[31m".into();
        claim.uris.clear();
    });
    let foreign = claim.signed_by_itself();
    dials(&honest, "names", Some(&foreign), "?ERROR all is lost").await;
    let line = dial(honest.at(), tls_client(Some(&honest.credentials(BAD)))).await.unwrap();
    line.connection.close(0_u32.into(), b"bye\nERROR \x1b[2J");
    honest.explains("words", "bye?ERROR").await;
    for refusal in honest.node.status().refusals {
        let reason = refusal.reason;
        assert!(!reason.contains(char::is_control), "{reason:?}");
    }
    honest.assert_unharmed("words").await;
}
