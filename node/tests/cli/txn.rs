//! `quorate txn`.

use serde_json::json;

use crate::common::{TestDir, refused};

#[test]
fn transaction_runs_one_branch_at_one_revision() {
    let place = TestDir::new();
    let txn = |words: &str| {
        place.run(&["txn", "acme/bank"].into_iter().chain(words.split(' ')).collect::<Vec<_>>())
    };
    refused(&txn("put ann"), 2, &["ends before the value of `put`"]);
    assert!(!place.data().exists());
    assert_eq!(txn("put ann 100 put bob -5").out, "succeeded\t1\nput\tann\nput\tbob\n");

    let transfer = "if value ann 100 absent eve then put ann 70 del bob else get ann get bob";
    let first = txn(transfer);
    assert_eq!((first.code, first.out.as_str()), (0, "succeeded\t2\nput\tann\ndel\tbob\n"));
    let second = txn(transfer);
    assert_eq!(second.out, "failed\t2\nget\tann\t2\t70\nmissing\tbob\n");
    assert_eq!(second.code, 1);

    let reply = txn("-o json if revision ann 2 exists ann then del bob get ann").json();
    assert_eq!(reply["results"][0], json!({ "op": "del", "key": "bob", "existed": false }));
    assert_eq!(reply["results"][1]["entry"]["text"], "70");
    assert_eq!(reply["results"][1]["entry"]["namespace_revision"], 2);
    let missing = json!({ "op": "get", "key": "bob", "existed": false, "entry": null });
    assert_eq!(txn("-o json get bob").json()["results"][0], missing);
}
