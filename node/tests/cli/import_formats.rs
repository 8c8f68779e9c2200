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
    let files: [(&str, &[u8], &str); 16] = [
        ("1252.csv", b"id;Name;Stra\xdfe\r\n7;Ada;Ring 1\r\n", "1252.csv:1:9: the field has bytes"),
        ("key.csv", b"T\xedtulo\n\xedd,name\n7,Ada\n", "key.csv:2:1: the field has bytes"),
        ("open.csv", b"id,\"name\n1,Ada\n", "open.csv:1:4: the quote"),
        ("inner.csv", b"id;\"na\"me\";x\n1;Ada;2\n", "inner.csv:1:4: the quoted field"),
        ("cut.json", br#"[{"id":1},{"id":2"#, "cut.json:1:18: the file ends before the array"),
        ("quote.csv", b"id,name\n1,Ada\n2,\"Bob\n3,Eve\n", "quote.csv:3:3: the quote"),
        ("title.csv", b"Report\nnr,name\n1,id\n", "title.csv:2: a table seems to begin here"),
        ("wide.txt", b"i\0d\0", "none of the formats"),
        ("book.csv", b"PK\x03\x04\0\0\nid\n7\n", "none of the formats"),
        ("users.yaml", b"- id: 7\n- id: 8\n", "none of the formats"),
        ("users.md", b"| id | a |\n|---|---|\n| 7 | x |\n", "users.md:2: the table is drawn"),
        ("sorted.csv", b"Sorted by,id\n\nid,name\n7,Ada\n", "--header-line 1 or --header-line 3"),
        ("both.csv", b"a,id,b;id;c\n", "pass --delimiter"),
        ("index.csv", b",id\n1,7\n2,8\n", "--columns 'NAME,id' to store it"),
        ("quotes.tsv", b"id\tname\n1\t\"Hi\"\n", "quotes.tsv:2: these quotes may"),
        ("joined.tsv", b"id\tname\n1\t\"a\n2\tb\"\n", "--format tsv"),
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
        (plain, &["--format", "tsv"][..], &["\"Hi\""][..]),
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
fn options_decide_what_a_file_leaves_open() {
    for (content, options) in [
        ("Sorted by,id,name\n\nid,name,city\n7,Ada,\n", "--header-line 3"),
        ("7;Ada;1,50\n", "--columns id,name,"),
        (",Name\n7,Ada\n", "--header-line 1 --columns id,name"),
        ("id\tname\n1\t7\tAda\n", "--header-line 1 --columns ,id,name"),
        ("id~name\n7~Ada\n", "--delimiter ~"),
    ] {
        assert_eq!(names("input", content, &Vec::from_iter(options.split(' '))).0, ["Ada"]);
    }
    let place = TestDir::new();
    let file = place.write("people.json", b"{\"_id\":{\"$oid\":\"65a\"},\"name\":\"Zo\xeb\"}\n");
    let options = ["--into", "o/n", "--key", "_id.$oid", "--value", "name", "--encoding", "latin1"];
    let unnamed = place.import(&file, &options[..6]);
    assert!(unnamed.code == 1 && unnamed.err.contains("--encoding"), "{}", unnamed.err);
    assert_eq!(place.import(&file, &options).code, 0);
    assert_eq!(place.run(&["kv", "get", "o/n", "65a"]).out.trim_end(), "Zoë");
}

#[test]
fn shifted_row_and_second_table_are_never_stored() {
    let (place, options) = (TestDir::new(), ["--into", "o/n", "--key", "id"]);
    let rows = |count| String::from_iter((0..count).map(|it| format!("{it},Ada\n")));
    for (content, words) in [
        (format!("id,name\n{}\nid,amount\n0,100\n", rows(300)), ":303: another table"),
        (format!("id,name\n{}\u{feff}8,Bob\n", rows(1)), ":3: another table"),
        (format!("nr,name\n{}\nid,order,amount\n9,5,6\n", rows(59)), ":1: a table seems"),
    ] {
        refused(&place.import(&place.write("input", content), &options), 2, &[words]);
    }
    let summary = place.import(&place.write("input", "id,price,note\n7,1,50,\n8,2,\n"), &options);
    assert_eq!(["accepted", "bad_lines"].map(|it| summary.json()[it].clone()), [1, 1]);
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
    let file = place.write("pandas.csv", ",id,name\n0,7,Ada\n1,8,Bob\n2,7,Eve\n3,9\n");
    let summary = place.import(&file, &["--into", "o/n", "--key", "id"]).json();
    assert_eq!(["accepted", "replaced", "bad_lines"].map(|it| &summary[it]), [3, 1, 1]);
}
