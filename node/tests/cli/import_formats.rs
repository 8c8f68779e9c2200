//! `quorate import` of JSON arrays and CSV.

use serde_json::{Value, json};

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
    let files: [(&str, &[u8], &str); 8] = [
        (
            "1252.csv",
            b"id;Name;Stra\xdfe\r\n7;Ada;Ring 1\r\n",
            "1252.csv:1:9: the field is not UTF-8",
        ),
        ("key.csv", b"T\xedtulo\n\xedd,name\n7,Ada\n", "key.csv:2:1: the field is not UTF-8"),
        ("open.csv", b"id,\"name\n1,Ada\n", "open.csv:1:4: the quote"),
        ("inner.csv", b"id;\"na\"me\";x\n1;Ada;2\n", "inner.csv:1:4: the quoted field"),
        ("cut.json", br#"[{"id":1},{"id":2"#, "cut.json:1:18: the file ends before the array"),
        ("quote.csv", b"id,name\n1,Ada\n2,\"Bob\n3,Eve\n", "quote.csv:3:3: the quote"),
        ("title.csv", b"Report\nnr,name\n1,id\n", "title.csv:2: the header has no column `id`"),
        ("wide.txt", b"\xff\xfei\0d\0", "the file is UTF-16"),
    ];
    for (name, content, words) in files {
        let import = place.import(&place.write(name, content), &["--into", "o/n", "--key", "id"]);
        refused(&import, 2, &[words]);
    }
    refused(&place.import(&place.path("quote.csv"), &[]), 2, &["--into and --key"]);
    assert!(!place.data().exists());
}

/// Imports a table with the columns `id` and `name`, and returns its names and the messages.
fn names(file: &str, content: &str, options: &[&str]) -> (Vec<String>, String) {
    let place = TestDir::new();
    let options = [&["--into", "o/n", "--key", "id", "--value", "name"], options].concat();
    let import = place.import(&place.write(file, content), &options);
    assert_eq!(import.code, 0, "{content:?}: {}", import.err);
    let name = |line| serde_json::from_str::<Value>(line).unwrap()["text"].as_str().unwrap().into();
    (place.export().lines().map(name).collect(), import.err)
}

#[test]
fn title_and_comments_above_the_header_are_skipped_with_a_note() {
    for (content, line) in [
        ("Users; March\r\n\r\nid,name\r\n7,Ada\r\n", Some("3")),
        ("\"Users\n# 5\" disks\n# has nr,id,name\nid;name\n7;Ada\n", Some("4")),
        ("Users,\nid,name\n7,Ada\n", Some("2")),
        ("#,id,name\n1,7,Ada\n", None),
        ("sep=;\nid;name\n7;Ada\n", None),
    ] {
        let (names, messages) = names("input", content, &[]);
        assert_eq!(names, ["Ada"], "{content:?}");
        let noted = messages.split_once("the header is in line ").map(|(_, rest)| &rest[..1]);
        assert_eq!(noted, line, "{messages}");
    }
}

#[test]
fn quotes_between_tabs_are_text_unless_the_file_needs_quoting() {
    let (plain, quoted) = ("id\tname\n1\t\"Hi\"\n", "id\tname\n1\t\"Hi\"\n2\t\"a\"\"b\"\n");
    for (content, options, expected) in [
        (plain, &[][..], &["\"Hi\""][..]),
        (plain, &["--format", "csv"], &["Hi"]),
        ("\u{feff}id\tname\n1\t\"Hi\" I said\n2\t\"a\n", &[], &["\"Hi\" I said", "\"a"]),
        ("\"id\"\t\"name\"\n1\t\"Hi\"\n", &[], &["Hi"]),
        (quoted, &[], &["Hi", "a\"b"]),
        (quoted, &["--format", "tsv"], &["\"Hi\"", "\"a\"\"b\""]),
    ] {
        assert_eq!(names("input.tsv", content, options).0, expected, "{content:?}");
    }
}

#[test]
fn nested_object_on_a_line_of_its_own_is_no_record() {
    let user = |id| {
        format!(
            "{{\"id\": {id}, \"name\": \"Ada\", \"boss\":\n  {{\"id\": 9, \"name\": \"\"}}\n}}\n"
        )
    };
    assert_eq!(names("users.json", &[7, 8].map(user).concat(), &[]).0, ["Ada", "Ada"]);
    let place = TestDir::new();
    let cut = place.write("cut.json", user(7).trim_end_matches("}\n"));
    refused(&place.import(&cut, &["--into", "o/n", "--key", "id"]), 2, &["ends before"]);
}

#[test]
fn row_numbers_are_skipped_and_replaced_records_are_counted() {
    let place = TestDir::new();
    let file = place.write("pandas.csv", ",id,name\n0,7,Ada\n1,8,Bob\n2,7,Eve\nlabel,9,Max\n");
    let summary = place.import(&file, &["--into", "o/n", "--key", "id"]).json();
    assert_eq!(["accepted", "replaced", "bad_lines"].map(|it| &summary[it]), [3, 1, 1]);
}
