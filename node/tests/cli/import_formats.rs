//! `quorate import` of JSON arrays and CSV.

use serde_json::json;

use crate::common::{TestDir, refused};

#[test]
fn each_format_is_detected_and_bad_records_are_located() {
    let place = TestDir::new();
    let into = |namespace| vec!["--into", namespace, "--key", "id", "--value", "name"];
    let operation = r#"{"org":"o","ns":"a","op":"put","key":"7","text":"Ada; B"}"#;
    let files = [
        (format!("[\n  {operation}, {{}}\n]"), vec![], json!([2, 62])),
        ("org,ns,key,text\no,b,7,Ada; B\no,b,,x\n".into(), vec![], json!([3, null])),
        ("\u{feff}id;name\r\n7;\"Ada; B\"\r\n\r\n8\r\n".into(), into("o/c"), json!([4, null])),
        ("\u{feff}{\"id\":7,\"name\":\"Ada; B\"}\n{}\n".into(), into("o/d"), json!([2, null])),
    ];
    for (content, options, location) in files {
        let import = place.import(&place.write("input", &content), &options);
        let summary = import.json();
        assert_eq!((import.code, &summary["accepted"]), (1, &json!(1)), "{content}");
        let problem = &summary["problems"][0];
        assert_eq!(json!([problem["line"], problem["column"]]), location, "{content}");
    }
    let line = |ns| format!("{}\n", operation.replace(r#""a""#, &format!("\"{ns}\"")));
    assert_eq!(place.export(), ["a", "b", "c", "d"].map(line).concat());
}

#[test]
fn malformed_file_is_refused_before_anything_is_imported() {
    let place = TestDir::new();
    let files: [(&str, &[u8], &str); 4] = [
        ("cut.json", br#"[{"id":1},{"id":2"#, "cut.json:1:18: the file ends before the array"),
        ("quote.csv", b"id,name\n1,Ada\n2,\"Bob\n3,Eve\n", "quote.csv:3:3: the quote"),
        ("title.csv", b"Report\nid,name\n", "title.csv:1: the header has no column `id`"),
        ("wide.txt", b"\xff\xfei\0d\0", "the file is UTF-16"),
    ];
    for (name, content, words) in files {
        let import = place.import(&place.write(name, content), &["--into", "o/n", "--key", "id"]);
        refused(&import, 2, &[words]);
    }
    refused(&place.import(&place.path("quote.csv"), &[]), 2, &["--into and --key"]);
    assert!(!place.data().exists());
}
