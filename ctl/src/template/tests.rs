use std::collections::BTreeMap;

use shoal_docker::{Method, object};

use super::*;

/// Returns the `docker context inspect` data that golden.txt was generated from.
fn context() -> Value {
    let docker = object! { "Host": "unix:///run/x.sock", "SkipTLSVerify": false };
    object! {
        "Name": "demo",
        "Endpoints": BTreeMap::from([("docker".to_owned(), docker)]),
        "TLSMaterial": BTreeMap::<String, Value>::new(),
    }
}

/// Each line of golden.txt has a template and Docker 20.10's output as JSON, or "error" if Docker
/// rejected it.
#[test]
fn output_matches_docker() {
    let context = context();
    let mut mismatches = Vec::new();
    for line in include_str!("golden.txt").lines() {
        let (template, expected) = line.rsplit_once(" → ").unwrap();
        let rendered = Template::parse(template).and_then(|template| template.render(&context));
        let is_same = match expected {
            "error" => rendered.is_err(),
            text => rendered.as_deref() == Ok(&serde_json::from_str::<String>(text).unwrap()),
        };
        if !is_same {
            mismatches.push(format!("{line}, but got {rendered:?}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn errors_include_position_and_valid_names() {
    let error = |text: &str| {
        let rendered = Template::parse(text).and_then(|template| template.render(&context()));
        rendered.unwrap_err()
    };
    assert_eq!(
        error("{{.Name}}\n{{.Names}}"),
        "template: 2:3: at <.Names>: can't evaluate field Names; valid fields: Name, Endpoints, \
         TLSMaterial"
    );
    assert!(error("{{nope .}}").contains("valid functions: and, eq"));
    assert!(error("{{if .Name}}").contains("{{end}}"));
}

#[test]
fn empty_values_behave_as_in_go() {
    let value = object! {
        "Health": Value::OMITTED,
        "StopSignal": Value::from("").or_omitted(),
        "Pids": Value::from(0).or_omitted(),
        "ExposedPorts": Value::map_or_null(BTreeMap::<String, Value>::new()).or_omitted(),
        "User": Value::from("web").or_omitted(),
        "Entrypoint": Value::list_or_null(Vec::<String>::new()),
        "Label": Method(std::sync::Arc::new(|name| format!("<{name}>"))),
    };
    assert_eq!(value.to_json_text(), r#"{"User":"web","Entrypoint":null}"#);
    assert_eq!(Value::from("\u{9b}31m").to_json_text(), r#""\u009b31m""#);
    let render = |text: &str| Template::parse(text).unwrap().render(&value);
    assert_eq!(render("{{if .Health}}a{{else}}b{{end}}{{.Entrypoint}}").unwrap(), "b[]");
    assert_eq!(
        render("<{{.StopSignal}}> {{.Pids}} {{.ExposedPorts}} {{.User}}").unwrap(),
        "<> 0 map[] web"
    );
    assert_eq!(
        render("{{eq .StopSignal \"\"}} {{upper .StopSignal}}{{len .ExposedPorts}}").unwrap(),
        "true 0"
    );
    assert_eq!(render("{{.Health}}").unwrap(), "<nil>");
    assert_eq!(render("{{.Label \"a\"}}{{\"b\" | .Label}}").unwrap(), "<a><b>");
    assert!(render("{{.Label}}").is_err());
    assert!(render("{{.Health.Status}}").unwrap_err().contains("nil pointer"));
}

#[test]
fn string_transforms_leave_headers_unchanged() {
    let heads = object! { "ID": "CONTAINER ID", "Names": "NAMES" };
    let template = "{{truncate .ID 3}} {{lower .Names}} {{.Names | json}} {{pad .ID 1 0}}";
    let template = Template::parse(template).unwrap();
    assert_eq!(template.render_header(&heads).unwrap(), "CONTAINER ID NAMES NAMES  CONTAINER ID");
    assert_eq!(template.render(&heads).unwrap(), "CON names \"NAMES\"  CONTAINER ID");
}

/// Covers syntax available in Go 1.22 and later.
#[test]
fn supports_newer_go_syntax() {
    let render = |text: &str| Template::parse(text).unwrap().render(&context()).unwrap();
    assert_eq!(render("{{range 3}}{{if eq . 2}}{{break}}{{end}}{{.}}{{end}}"), "01");
    assert_eq!(render("{{range 3}}{{if eq . 1}}{{continue}}{{end}}{{.}}{{end}}"), "02");
    assert_eq!(render("{{with \"\"}}a{{else with .Name}}{{.}}{{end}}"), "demo");
    assert_eq!(render("{{if false}}{{else if or .Name .Nope}}a{{end}}"), "a");
}
