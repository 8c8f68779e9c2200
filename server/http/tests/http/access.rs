//! Tokens, the checks of `Host` and `Origin`, and settings that would be unsafe.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate::{Config, Node};
use quorate_http::Listener;

use crate::harness::{Connection, Served, TOKEN, request, write_secret};

const OTHER_TOKEN: &str = "another-token-of-sufficient-length";

async fn status_with(served: &Served, headers: &[(&'static str, &str)]) -> u16 {
    let request = request("GET", "/v1/status", headers, "");
    served.connect().await.send(request).await.unwrap().status
}

#[tokio::test]
async fn only_a_listed_token_authenticates() {
    let served = Served::start().await;
    let basic = |pair: &str| format!("Basic {}", STANDARD.encode(pair));
    for (authorization, status) in [
        (format!("bearer {TOKEN}"), 200),
        (basic(&format!("anyone:{TOKEN}")), 200),
        (format!("Bearer {TOKEN}0"), 401),
        (format!("Bearer {}", &TOKEN[1..]), 401),
        ("Bearer tester".into(), 401),
        (basic(&format!("{TOKEN}:")), 401),
        (TOKEN.into(), 401),
    ] {
        let headers = [("authorization", &*authorization)];
        assert_eq!(status_with(&served, &headers).await, status, "{authorization}");
    }
    // A stranger does not even learn which routes exist.
    for path in ["/", "/nothing", "/metrics", "/openapi.json", "/healthz/../v1/status"] {
        let answer = served.send(request("GET", path, &[("authorization", "")], "")).await;
        answer.error(401, "unauthenticated");
        assert!(answer.header("www-authenticate").starts_with("Bearer"));
    }
}

#[tokio::test]
async fn reload_revokes_a_token_on_an_open_connection() {
    let served = Served::start().await;
    let mut connection = served.connect().await;
    let status = || request("GET", "/v1/status", &[], "");
    connection.send(status()).await.unwrap().json();
    let file = served.dir.path().join("tokens");

    write_secret(&file, &format!("tester {TOKEN}\nhalf-written"));
    served.server.reload().unwrap_err();
    connection.send(status()).await.unwrap().json();

    write_secret(&file, &format!("# a comment\n\nnew {OTHER_TOKEN}\n"));
    served.server.reload().unwrap();
    connection.send(status()).await.unwrap().error(401, "unauthenticated");
    let new = format!("Bearer {OTHER_TOKEN}");
    assert_eq!(status_with(&served, &[("authorization", &new)]).await, 200);
}

#[tokio::test]
async fn file_that_others_can_read_removes_tokens_and_adds_none() {
    let served = Served::start().await;
    let (file, added) = (served.dir.path().join("tokens"), "c".repeat(32));
    let works = async |token: &str| {
        status_with(&served, &[("authorization", &format!("Bearer {token}"))]).await == 200
    };
    write_secret(&file, &format!("kept {TOKEN}\nleaked {OTHER_TOKEN}"));
    served.server.reload().unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    for (text, names, expected) in [
        (
            format!("kept {TOKEN}\nleaked {OTHER_TOKEN}\nbad"),
            "work: kept, leaked",
            [true, true, false],
        ),
        (format!("kept {TOKEN}\nadded {added}"), "work: kept", [true, false, false]),
        (format!("renamed {TOKEN}\nleaked {OTHER_TOKEN}"), "no token works", [false; 3]),
    ] {
        fs::write(&file, text).unwrap();
        let error = served.server.reload().unwrap_err().to_string();
        assert!(error.contains("mode 0644") && error.ends_with(names), "{error}");
        assert_eq!([works(TOKEN).await, works(OTHER_TOKEN).await, works(&added).await], expected);
    }
}

#[tokio::test]
async fn token_ends_by_itself_once_it_has_left_its_file() {
    let served = Served::start().await;
    write_secret(&served.dir.path().join("tokens"), &format!("new {OTHER_TOKEN}\n"));
    let mut looks = tokio::time::interval(std::time::Duration::from_millis(100));
    let began = looks.tick().await;
    while status_with(&served, &[]).await != 401 {
        assert!((looks.tick().await - began).as_secs() < 60, "the token still works");
    }
}

#[tokio::test]
async fn errors_in_the_tokens_file_name_the_line_and_no_token() {
    let served = Served::start().await;
    let file = served.dir.path().join("tokens");
    for (text, expected) in [
        (format!("\n{TOKEN}"), "line 2: expected a name and a token"),
        (format!("{TOKEN} name"), "line 1: a token has at least 32"),
        (format!("a/b {TOKEN}"), "line 1: a name has"),
        (format!("a {TOKEN}\nb {TOKEN}"), "line 2: an earlier line has the same token"),
        ("#".repeat(70_000), "exceeds the limit"),
    ] {
        write_secret(&file, &text);
        let error = served.server.reload().unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains(TOKEN), "{error}");
    }
    fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
    let error = served.server.reload().unwrap_err().to_string();
    assert!(error.contains("other users can access it (mode 0644)"), "{error}");
    assert!(!format!("{:?}", served.server).contains(TOKEN));
}

#[tokio::test]
async fn unknown_host_names_are_refused() {
    let served = Served::with(|config| config.http.allowed_hosts = vec!["db.example".into()]).await;
    for host in
        ["DB.example:7480", "db.example.", "localhost:1", "10.1.2.3:7480", "[::1]:1", "[::1]", ""]
    {
        assert_eq!(status_with(&served, &[("host", host)]).await, 200, "{host}");
    }
    for host in ["other.example", "localhost.other.example:1", "127.0.0.1.other.example"] {
        assert_eq!(status_with(&served, &[("host", host)]).await, 403, "{host}");
    }
}

#[tokio::test]
async fn requests_of_other_web_pages_are_refused() {
    let served = Served::start().await;
    let cross_site = ("sec-fetch-site", "cross-site");
    for (headers, status) in [
        (&[("origin", "http://localhost")][..], 200),
        (&[("origin", "http://localhost:8080")], 403),
        (&[("origin", "https://other.example")], 403),
        (&[("origin", "null")], 403),
        (&[("sec-fetch-site", "same-origin")], 200),
        (&[cross_site, ("sec-fetch-dest", "image")], 403),
        (&[cross_site, ("sec-fetch-dest", "document")], 200),
    ] {
        assert_eq!(status_with(&served, headers).await, status, "{headers:?}");
    }
    let form = request("POST", "/v1/frames", &[cross_site, ("sec-fetch-dest", "document")], "");
    served.send(form).await.error(403, "forbidden");
}

#[tokio::test]
async fn development_server_is_open_on_loopback_and_still_checks_the_host() {
    let mut config = Config::in_memory();
    config.http.listen = "0.0.0.0:1".into();
    let listener = Listener::bind_for_development(&config, 0).unwrap();
    let server = listener.serve(Arc::new(Node::open(config).await.unwrap())).unwrap();
    assert!(server.url().starts_with("http://127.0.0.1:"));
    for (host, status) in [("localhost", 200), ("other.example", 403)] {
        let socket = tokio::net::TcpStream::connect(server.address()).await.unwrap();
        let request = request("GET", "/v1/status", &[("authorization", ""), ("host", host)], "");
        assert_eq!(Connection::over(socket).await.send(request).await.unwrap().status, status);
    }
}

#[test]
fn settings_are_checked() {
    let config = |keys: &str| Config::from_toml(&format!("http = {{ {keys} }}"));
    let exposed = "listen = '0.0.0.0:7480', tokens_file = 't'";
    config(exposed).unwrap();
    config(&format!("{exposed}, tls = 'proxy'")).unwrap();
    config("listen = '0.0.0.0:7480', tls = 'off'").unwrap();
    for (keys, expected) in [
        (&*format!("{exposed}, tls = 'off'"), "would let tokens cross the network in clear text"),
        ("listen = 'localhost:7480'", "must be an IP address and a port"),
        ("certificate_file = 'c'", "needs http.key_file"),
        ("allowed_hosts = ['db.example:7480']", "without scheme, port or wildcard"),
        ("threads = 0", "must be from 1"),
    ] {
        let error = config(keys).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
