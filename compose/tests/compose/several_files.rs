//! Tests for multi-file projects (`include`, `extends`, `env_file`) and the variable scope of each
//! file.

// Test code.
use std::collections::BTreeMap;
use std::io::ErrorKind;

use serde_json::{Value, json};
use shoal_compose::{Diagnostic, LoadOptions, SourceFile, Stack, load, load_stack};

/// In-memory files under `/srv/shop`, with `compose.yml` as the entry point.
struct Files(BTreeMap<String, String>);

impl Files {
    fn new(files: &[(&str, &str)]) -> Self {
        let path = |name: &str| format!("/srv/shop/{name}");
        Self(files.iter().map(|(name, text)| (path(name), (*text).to_owned())).collect())
    }

    fn with<T>(&self, work: impl FnOnce(Vec<SourceFile>, &LoadOptions<'_>) -> T) -> T {
        let environment = BTreeMap::from([("OUTSIDE".to_owned(), "out".to_owned())]);
        let options = LoadOptions {
            project_name: None,
            default_name: "shop",
            working_dir: "/srv/shop",
            environment: &environment,
            profiles: &[],
        };
        let first = SourceFile::new("compose.yml", self.0["/srv/shop/compose.yml"].as_str());
        work(vec![first], &options)
    }

    fn read(&self, path: &str) -> std::io::Result<String> {
        self.0.get(path).cloned().ok_or(ErrorKind::NotFound.into())
    }

    /// Returns the project as `ctl stack config` prints it, and the warnings.
    fn config(&self) -> (Value, Vec<Diagnostic>) {
        let read = |path: &str| self.read(path);
        let loaded = self.with(|files, options| load(files, options, &read));
        let loaded = loaded.unwrap_or_else(|errors| panic!("{errors}"));
        (serde_json::to_value(&loaded.project).unwrap(), loaded.warnings)
    }

    fn stack(&self) -> Result<Stack, String> {
        let read = |path: &str| self.read(path);
        self.with(|files, options| load_stack(files, options, &read))
            .map_err(|errors| errors.to_string())
    }
}

#[test]
fn deep_includes_are_told_from_a_cycle() {
    for (levels, last, expected) in [
        (50, "services: {a: {image: a}}", None),
        (60, "services: {a: {image: a}}", Some("nested more than 50 levels deep")),
        (3, "include: [1.yml]", Some("include cycle detected")),
    ] {
        let mut files = Files::new(&[("compose.yml", "include: [1.yml]")]);
        for level in 1..levels {
            files
                .0
                .insert(format!("/srv/shop/{level}.yml"), format!("include: [{}.yml]", level + 1));
        }
        files.0.insert(format!("/srv/shop/{levels}.yml"), last.to_owned());

        match (files.stack().err(), expected) {
            (Some(error), Some(text)) => assert!(error.contains(text), "{error}"),
            (error, _) => assert_eq!(error.as_deref(), expected),
        }
    }
}

#[test]
fn shown_errors_of_many_undefined_bases_have_suggestions() {
    let services = (0..2000).map(|number| format!("  s{number}: {{extends: bsae}}\n"));
    let text = format!("services:\n  base: {{image: a}}\n{}", services.collect::<String>());
    let errors = Files::new(&[("compose.yml", &text)]).stack().unwrap_err();
    assert!(errors.contains("undefined service \"bsae\"; did you mean \"base\"?"), "{errors}");
    assert_eq!(errors.matches("undefined service").count(), errors.matches("did you mean").count());
}

#[test]
fn extended_file_uses_variables_of_each_project() {
    let files = Files::new(&[
        (
            "compose.yml",
            "include: [a/compose.yml, b/compose.yml]\nservices: {c: {extends: {file: base.yml, service: it}}}",
        ),
        ("base.yml", "services: {it: {image: 'it:${TAG-none}', environment: [TAG]}}"),
        ("a/.env", "TAG=a"),
        ("b/.env", "TAG=b"),
        ("a/compose.yml", "services: {a: {extends: {file: ../base.yml, service: it}}}"),
        ("b/compose.yml", "services: {b: {extends: {file: ../base.yml, service: it}}}"),
    ]);
    let (project, _) = files.config();
    for (service, image, variable) in
        [("a", "it:a", json!("a")), ("b", "it:b", json!("b")), ("c", "it:none", json!(null))]
    {
        assert_eq!(project["services"][service]["image"], image);
        assert_eq!(project["services"][service]["environment"]["TAG"], variable);
    }
}

#[test]
fn included_project_uses_its_own_env_file() {
    let included = "
services:
  web:
    build: {context: ., secrets: [token], args: [TOKEN]}
    secrets: [token]
    configs: [token]
    environment: [TOKEN]
    env_file: web.env
secrets: {token: {environment: TOKEN}}
configs: {token: {environment: TOKEN}}
";
    let files = Files::new(&[
        (
            "compose.yml",
            "include: [one/compose.yml]\nservices: {other: {image: it, env_file: other.env}}",
        ),
        ("other.env", "A=<$TOKEN>"),
        ("one/compose.yml", "include: [two/compose.yml]"),
        ("one/.env", "TOKEN=secret\nOUTSIDE=in"),
        ("one/two/compose.yml", included),
        ("one/two/web.env", "A=<$TOKEN$OUTSIDE>"),
    ]);
    let stack = files.stack().unwrap();
    let data: Vec<&[u8]> =
        stack.spec.payloads.iter().map(|payload| payload.data.as_slice()).collect();
    assert_eq!(data, [b"secret", b"secret"]);
    assert_eq!(stack.builds[0].spec.secrets[0].data, b"secret");
    assert_eq!(stack.builds[0].spec.args["TOKEN"], "secret");
    let (project, warnings) = files.config();
    let web = &project["services"]["web"];
    assert_eq!(web["environment"], json!({"TOKEN": "secret", "A": "<secretout>"}));
    // The included project's variables do not leak into the parent.
    assert_eq!(project["services"]["other"]["environment"], json!({"A": "<>"}));
    assert_eq!(warnings.len(), 1, "{warnings:?}");
}

#[test]
fn env_file_warning_gives_location_without_value() {
    let services = "services: {a: {image: a, env_file: app.env}, b: {image: b, env_file: app.env, label_file: labels}}";
    let files = Files::new(&[
        ("compose.yml", &format!("include: [in/compose.yml]\n{services}")),
        ("app.env", "# words\nPASSWORD=secret$word\nSAFE='secret$word'"),
        ("labels", "users=admin:$$apr1$hash"),
        ("in/compose.yml", "services: {c: {image: c}}"),
        ("in/.env", "\nA=1\nB=secret$word"),
    ]);
    let shown = files.config().1.iter().map(ToString::to_string).collect::<Vec<_>>();
    for (warning, begin) in shown.iter().zip([
        "/srv/shop/in/.env:3:1: B: a $ starts a variable that is not set",
        "/srv/shop/app.env:2:1: PASSWORD: a $ starts a variable that is not set",
        "/srv/shop/labels:1:1: users: a $ starts a variable that is not set",
    ]) {
        assert!(
            warning.starts_with(begin) && !warning.contains("secret") && !warning.contains("word"),
            "{warning}"
        );
    }
    assert_eq!(shown.len(), 3, "{shown:?}");
}

#[test]
fn failed_extends_reports_no_follow_up_errors() {
    for text in ["a: {extends: b}, b: {extends: a}", "a: {extends: no}"] {
        let errors = Files::new(&[("compose.yml", &format!("services: {{{text}}}"))]).stack();
        let errors = errors.unwrap_err();
        assert!(errors.contains("extends") && !errors.contains("image"), "{errors}");
    }
}

#[test]
fn extension_names_do_not_collide_with_internal_keys() {
    let files = Files::new(&[
        (
            "compose.yml",
            "include: [in/compose.yml]\nx-list: [{x-of-the-project: 1}]\n---\nx-list: [{x-of-the-project: 2}]",
        ),
        (
            "in/compose.yml",
            "services: {a: {image: a, volumes: [{type: bind, source: /srv/a, target: /a, x-of-the-project: true}]}}",
        ),
    ]);
    let (project, _) = files.config();
    assert_eq!(project["x-list"], json!([{"x-of-the-project": 1}, {"x-of-the-project": 2}]));
    assert!(files.stack().unwrap().paths.is_empty(), "/srv/a is a host path, not a project path");
}

#[test]
fn repeated_includes_are_read_once() {
    let twice = |number| format!("include: [i{0}.yml, i{0}.yml]", number + 1);
    let mut files: Vec<(String, String)> =
        (0..20).map(|number| (format!("i{number}.yml"), twice(number))).collect();
    files.push(("i20.yml".to_owned(), "services: {a: {image: a}}".to_owned()));
    files.push(("compose.yml".to_owned(), "include: [i0.yml]".to_owned()));
    let files: Vec<(&str, &str)> =
        files.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
    assert_eq!(Files::new(&files).stack().unwrap().spec.services.len(), 1);
}
