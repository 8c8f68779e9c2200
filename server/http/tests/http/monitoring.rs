//! Metrics, health checks and the status page.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate::NodeId;
use quorate::status::ProblemKind;
use quorate::testing::MemoryHub;

use crate::cluster::member;
use crate::harness::{Answer, Served, request, until, write_secret};

/// A namespace whose name is markup.
const MARKUP_KEY: &str = "/v1/ns/acme/%3Cscript%3E%22secret/kv/k?within_ms=600000";

pub(crate) fn text(answer: &Answer) -> &str {
    std::str::from_utf8(&answer.body).unwrap()
}

async fn probe(served: &Served, path: &str) -> (u16, String) {
    let answer = served.send(request("GET", path, &[("authorization", "")], "")).await;
    (answer.status, text(&answer).into())
}

/// Returns the value of a series, which is written with its labels.
pub(crate) async fn value(served: &Served, series: &str) -> Option<f64> {
    let scrape = served.get("/metrics").await;
    text(&scrape)
        .lines()
        .find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file)).unwrap()
}

/// Returns the metric names in a file of the repository. A histogram's series count as its name.
fn names_in(file: &str) -> BTreeSet<String> {
    let content = read(file);
    let words = content.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = words.filter(|word| word.starts_with("quorate_") || word.starts_with("process_"));
    names.map(|name| name.trim_end_matches("_bucket").trim_end_matches("_count").into()).collect()
}

#[tokio::test]
async fn manual_rules_and_dashboard_name_the_metrics_of_the_node() {
    let scrape = Served::start().await.get("/metrics").await;
    let families = text(&scrape).lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let exported: BTreeSet<_> = families
        .map(|family| match family.split_once(' ').unwrap() {
            (name, "counter") => format!("{name}_total"),
            (name, _) => name.to_owned(),
        })
        .collect();
    assert_eq!(names_in("docs/monitoring.md"), exported);
    for file in ["deploy/monitoring/alerts.yml", "deploy/monitoring/dashboard.json"] {
        let names = names_in(file);
        let unknown: Vec<_> = names.difference(&exported).collect();
        assert!(names.len() > 10 && unknown.is_empty(), "{file}: {unknown:?}");
    }
}

#[test]
fn every_problem_has_an_alert_and_every_alert_a_test() {
    let (manual, rules) = (read("docs/monitoring.md"), read("deploy/monitoring/alerts.yml"));
    let alerts = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let (alerts, tests): (Vec<_>, _) =
        (alerts.collect(), read("deploy/monitoring/alerts_test.yml"));
    for alert in &alerts {
        assert!(tests.contains(&format!("\"{alert}\"")), "no test fires {alert}");
    }
    for kind in ProblemKind::ALL {
        let row = manual.lines().find(|line| line.starts_with(&format!("| `{}` |", kind.name())));
        let alert = row.and_then(|row| row.rsplit('`').nth(1));
        assert!(alert.is_some_and(|alert| alerts.contains(&alert)), "{kind:?}: {row:?}");
    }
}

#[tokio::test]
async fn problems_show_in_status_page_and_metrics_until_they_end() {
    let served = Served::start().await;
    served.put(MARKUP_KEY, "v").await.json();
    let (kv, tokens) = (served.node.kv(), served.dir.path().join("tokens"));
    let intact = fs::read_to_string(&tokens).unwrap();
    let full = served.node.shards().state_bytes();
    for (limit, file, count, state) in [
        (full, &format!("{intact}\nno-token\n"), 1, "writes blocked"),
        (2 * full, &intact, 0, "healthy"),
    ] {
        kv.set_state_limit(limit, Duration::from_secs(600)).await.unwrap();
        write_secret(&tokens, file);
        assert_eq!(served.server.reload().is_err(), count == 1);

        let (status, page) = (served.get("/v1/status").await.json(), served.get("/").await);
        let problems = status["problems"].as_array().unwrap();
        assert!(text(&page).contains(&format!("<title>{state} ")), "{}", text(&page));
        for (kind, words) in [("state_full", "100 % of"), ("http_reload_failed", "cannot reload")] {
            assert_eq!(problems.iter().filter(|it| it["kind"] == kind).count(), count);
            assert_eq!(text(&page).matches(words).count(), count);
            let series = format!("quorate_problem{{kind=\"{kind}\"}}");
            assert_eq!(value(&served, &series).await, Some(count as f64));
        }
        assert_eq!(status["timeline"], "first");
    }
}

#[tokio::test]
async fn metrics_count_writes_and_name_no_namespace() {
    let served = Served::start().await;
    served.put(MARKUP_KEY, "v").await.json();
    let scrape = served.get("/metrics").await;
    assert!(scrape.header("content-type").starts_with("application/openmetrics-text"));
    assert!(text(&scrape).ends_with("# EOF\n") && !text(&scrape).contains("secret"));

    let state = served.node.shards().state_bytes() as f64;
    let proposals = served.node.metrics().proposals.count() as f64;
    // The first frame opens the session.
    for (series, expected) in [
        ("quorate_ready", 1.0),
        ("quorate_namespaces", 1.0),
        (r#"quorate_timeline_info{timeline="first"}"#, 1.0),
        (r#"quorate_group_role{group="g0",role="leader"}"#, 1.0),
        (r#"quorate_group_frames_total{group="g0"}"#, 2.0),
        (r#"quorate_group_state_bytes{group="g0"}"#, state),
        (r#"quorate_group_state_limit_bytes{group="g0"}"#, f64::from(2_u32 << 30)),
        (r#"quorate_proposal_duration_seconds_bucket{le="+Inf"}"#, proposals),
        (r#"quorate_stage_duration_seconds_count{stage="commit"}"#, 2.0),
    ] {
        assert_eq!(value(&served, series).await, Some(expected), "{series}");
    }
}

#[tokio::test]
async fn page_shows_names_as_text_and_permits_no_script() {
    let served = Served::start().await;
    served.put(MARKUP_KEY, "v").await.json();
    let page = served.get("/").await;
    assert!(text(&page).contains("acme/&lt;script&gt;&quot;secret"), "{}", text(&page));
    assert!(!text(&page).contains("<script") && text(&page).contains("http-equiv=\"refresh\""));
    let policy = page.header("content-security-policy");
    assert!(policy.starts_with("default-src 'none'; style-src 'sha256-"), "{policy}");
    assert!(!text(&served.get("/?paused").await).contains("http-equiv"));
}

#[tokio::test]
async fn closed_node_is_neither_alive_nor_ready() {
    let served = Served::start().await;
    assert_eq!(probe(&served, "/healthz").await, (200, "alive\n".into()));
    served.node.close().await.unwrap();
    for path in ["/healthz", "/readyz"] {
        assert_eq!(probe(&served, path).await, (503, "closed\n".into()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_quorum_is_alive_but_not_ready_and_the_others_show_its_loss() {
    let hub = MemoryHub::new(1);
    let (lost, other, _third) = tokio::join!(member(&hub, 1), member(&hub, 2), member(&hub, 3));
    let is_up = async || value(&other, r#"quorate_peer_up{peer="n1"}"#).await;
    until(async || probe(&lost, "/readyz").await == (200, "ready\n".into())).await;
    until(async || is_up().await == Some(1.0)).await;

    hub.disconnect(NodeId::new(1));
    // The node has not noticed yet, but no quorum confirms its read.
    let (status, reason) = probe(&lost, "/readyz").await;
    assert!(status == 503 && reason.starts_with("waiting: "), "{status} {reason}");
    assert_eq!(probe(&lost, "/healthz").await.0, 200);

    until(async || is_up().await == Some(0.0)).await;
    until(async || {
        let page = other.get("/").await;
        let verdict = "2 of 3 voters respond. The cluster tolerates no further failure.";
        ["<title>degraded ", verdict, "n1 does not respond", "n1 stopped responding"]
            .iter()
            .all(|words| text(&page).contains(words))
    })
    .await;
}
