//! Test vectors for short syntaxes, with the reference implementation's result for each input.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_compose::{LoadOptions, SourceFile, dotenv, load};

use crate::archive::{Files, ROOT, files};

/// Inputs that intentionally differ from the reference, grouped by reason.
const DIFFERENCES: &[(&str, &[&str])] = &[
    ("a default value may span several lines", &["interpolation ${NOPE:-l1\nl2}"]),
    ("a bare name on the last line is treated as on any other line", &["dotenv X"]),
    ("port 0 is invalid", &["ports 0"]),
    (
        "one-letter volume names are allowed; a drive letter must be followed by a backslash",
        &[
            "volumes d:",
            "volumes c:\\windows\\:d:",
            "volumes 0123456789name:d:",
            "volumes MiXeDcAsEnAmE:d:",
            "volumes name:D:",
            "volumes name:D::rW",
            "volumes a:/a",
            "volumes c:/c",
            "volumes :",
            "volumes ::",
            "volumes a",
        ],
    ),
    (
        "interpolation runs first, so colons inside braces never reach the parser",
        &[
            "volumes /tmp:/tmp/${BUG_HERE:-DEFAULT}/path",
            "volumes /tmp:/tmp/${VAR:-default/path/value}/file",
            "volumes /tmp:/tmp/${VAR:-default}/path:ro",
            "volumes /tmp:/tmp/${VAR1:-default}/${VAR2}/path",
            "volumes /tmp:/tmp/${TIME:-12:30:45}/path",
            "volumes myvolume:/data/${VAR:-default}/path",
            "volumes C:\\source:D:\\target\\${VAR:-default}\\path",
            "volumes /tmp:/tmp/path/${VAR:-default}",
            "volumes /tmp:/${VAR:-default}/path",
        ],
    ),
    (
        "volume names that cannot be declared are rejected",
        &["volumes a/b:/x", "volumes ${HOME}/x:/y"],
    ),
    (
        "durations are unsigned, and surrounding spaces are ignored",
        &[
            "stop_grace_period -1s",
            "stop_grace_period +1s",
            "stop_grace_period  10s",
            "stop_grace_period 10s ",
        ],
    ),
    (
        "sizes consist of digits and a unit, and must not overflow",
        &[
            "mem_limit 1e3",
            "mem_limit 1_000",
            "mem_limit 9223372036854775808",
            "mem_limit 1m ",
            "mem_limit 1.5",
        ],
    ),
];

fn vectors(files: &Files, name: &str) -> Vec<Value> {
    let all = &files[&format!("{ROOT}/vectors/{name}.json")];
    let all: Value = serde_json::from_slice(all).unwrap();
    all["vectors"].as_array().unwrap().clone()
}

/// Loads a service with one attribute and returns its normalized value, or `None` if it is
/// rejected.
fn attribute(name: &str, value: &Value, environment: &BTreeMap<String, String>) -> Option<Value> {
    let source = value[0].as_str().map(|text| text.split(':').next().unwrap_or(text));
    let is_name = |text: &&str| text.chars().all(|c| c.is_alphanumeric() || "._-".contains(c));
    let source = source.filter(is_name).filter(|name| !name.is_empty());
    let file = json!({
        "services": {"it": {"image": "image", name: value}},
        "volumes": {source.unwrap_or("none"): null},
    });
    let options = LoadOptions {
        project_name: Some("vectors"),
        default_name: "",
        working_dir: "/srv",
        environment,
        profiles: &[],
    };
    let none = |_: &str| Err(std::io::ErrorKind::NotFound.into());
    let file = SourceFile::new("vector.json", file.to_string());
    let project = serde_json::to_value(load(vec![file], &options, &none).ok()?.project).unwrap();
    Some(project["services"]["it"][name].clone())
}

/// Escapes `$` as `$$` in a string value.
fn escaped(value: &Value) -> Value {
    match value {
        Value::String(text) => Value::String(text.replace('$', "$$")),
        other => other.clone(),
    }
}

/// Returns null if `is_empty`, otherwise `value`.
fn or_null(value: Value, is_empty: bool) -> Value {
    if is_empty { Value::Null } else { value }
}

#[test]
fn vectors_match_reference() {
    let files = files();
    let none = BTreeMap::from([("HOME".to_owned(), "/root".to_owned())]);
    let mut failures = Vec::new();
    let mut count = 0;
    let mut check = |kind: &str, input: &Value, found: Option<Value>, expected: Option<Value>| {
        count += 1;
        let name = format!("{kind} {}", input.as_str().map_or(input.to_string(), str::to_owned));
        let is_listed = DIFFERENCES.iter().any(|(_, known)| known.contains(&name.as_str()));
        if (found != expected) != is_listed {
            failures.push(format!("{name:?}: {found:?}, expected {expected:?}"));
        }
    };
    for case in vectors(&files, "interpolation") {
        let environment = match &case["env"] {
            Value::String(_) => {
                let all = &files[&format!("{ROOT}/vectors/interpolation.json")];
                let all: Value = serde_json::from_slice(all).unwrap();
                all["default_env"].clone()
            }
            own => own.clone(),
        };
        let environment = serde_json::from_value(environment).unwrap();
        let found = attribute("labels", &json!({"it": case["template"]}), &environment);
        let expected = case["compose_go"].get("result").cloned();
        check(
            "interpolation",
            &case["template"],
            found.map(|labels| labels["it"].clone()),
            expected,
        );
    }
    for case in vectors(&files, "dotenv") {
        let outside: BTreeMap<String, String> =
            serde_json::from_value(case["lookup"].clone()).unwrap();
        let mut read = BTreeMap::new();
        let text = case["source_text"].as_str().unwrap();
        let done = dotenv::parse(text, &mut read, &|name| outside.get(name).cloned());
        let expected = case.get("result").cloned().map(|mut all| {
            // The reference stores a bare name on the last line under an empty key.
            all.as_object_mut().unwrap().remove("");
            all
        });
        check("dotenv", &case["source_text"], done.ok().map(|_| json!(read)), expected);
    }
    for (vector, name, is_list) in [
        ("ports-short-syntax", "ports", true),
        ("volumes-short-syntax", "volumes", true),
        ("extra-hosts", "extra_hosts", true),
        ("durations", "stop_grace_period", false),
        ("byte-sizes", "mem_limit", false),
        ("command-shell-words", "command", false),
    ] {
        for case in vectors(&files, vector) {
            let input = escaped(&case["input"]);
            let value = if is_list { json!([input]) } else { input };
            let mut found = attribute(name, &value, &none);
            let mut expected = case.get("result").cloned();
            match name {
                "volumes" => {
                    found = found.map(|all| all[0].clone());
                    // Bind sources in the vectors are not resolved, so they cannot be compared.
                    for mount in [&mut found, &mut expected].into_iter().flatten() {
                        if mount["type"] == "bind" {
                            mount.as_object_mut().unwrap().remove("source");
                        }
                    }
                }
                "stop_grace_period" => expected = expected.map(|result| result["string"].clone()),
                "mem_limit" => {
                    expected = expected
                        .map(|result| or_null(json!(result.to_string()), result == json!(0)));
                }
                _ => {}
            }
            check(name, &case["input"], found, expected);
        }
    }
    assert!(count > 300, "{count} vectors");
    assert!(failures.is_empty(), "{} of {count} differ\n{}", failures.len(), failures.join("\n"));
}
