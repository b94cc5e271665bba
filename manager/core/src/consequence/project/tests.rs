//! Tests of the findings about variables and about the files of other projects.

use shoal_proto::v1::{ComposeProject, DeployStackRequest, HttpRoute, ProjectFile};

use super::*;
use crate::consequence::data::tests::{Site, app, asked, container, request};
use crate::testing::{declared, stack_spec};

/// Returns a deploy of the compose file `text`, with `KEY` set to `value`.
fn with_variable(text: &str, value: Option<&str>) -> DeployStackRequest {
    with_named_variable(text, "KEY", value)
}

fn with_named_variable(text: &str, name: &str, value: Option<&str>) -> DeployStackRequest {
    let mut spec = app(&[]);
    container(&mut spec).env.extend(value.map(|value| format!("{name}={value}")));

    let file = ProjectFile { path: "compose.yaml".into(), content: text.into(), executable: false };
    let variables = value.map(|value| (name.to_owned(), value.to_owned())).into_iter().collect();
    let project = Some(ComposeProject { files: vec![file], variables, ..Default::default() });
    let source = Some(StackSource { project, ..StackSource::default() });
    DeployStackRequest { source, ..request(&spec) }
}

#[test]
fn only_a_variable_that_the_files_read_can_become_unset() {
    let mut site = Site::new().deployed(&with_variable("a: ${KEY}", Some("secret")));
    for (text, value, is_unset) in [
        ("a: ${KEY}", None, true),
        ("a: ${KEY}", Some(""), true),
        ("a: ${KEY:-default} # comment", None, true),
        ("a: 'x #$KEY'", None, true),
        ("a: $$$KEY", None, true),
        ("environment: [OTHER=1, KEY]", None, true),
        ("environment:\n  - \"KEY\"", None, true),
        ("environment:\n  KEY:", None, true),
        ("a: ${KEY}", Some("changed"), false),
        ("a: ${KEY_FILE}", None, false),
        ("a: 1 # was ${KEY}", None, false),
        ("command: echo $$KEY $${KEY} KEY", None, false),
        ("environment: {KEY: literal}", None, false),
        ("KEY=1\nURL=$KEY", None, false),
    ] {
        let expected = if is_unset { "unset-variable" } else { "" };
        for origin in [Origin::Deploy, Origin::GitSync] {
            let verdict = site.review_deploy(origin, &with_variable(text, value));
            assert_eq!(asked(verdict), expected, "{text} with {value:?}");
        }
    }
}

#[test]
fn optional_variable_becomes_unset_without_a_question_unless_it_is_secret() {
    for (text, old_value, expected) in [
        ("environment: [URL]", "1", ""),
        ("a: ${URL:-0}", "1", ""),
        ("a: ${URL-0} ${URL:+x}", "1", ""),
        ("a: ${URL}", "1", "unset-variable"),
        ("a: $URL-0", "1", "unset-variable"),
        ("a: ${URL:-0}\rb: ${URL}", "1", "unset-variable"),
        ("a: ${URL:-0}", "postgres://app:hunter2@db", "unset-variable"),
    ] {
        let mut site = Site::new().deployed(&with_named_variable(text, "URL", Some(old_value)));
        for origin in [Origin::Deploy, Origin::GitSync] {
            let verdict = site.review_deploy(origin, &with_named_variable(text, "URL", None));
            assert_eq!(asked(verdict), expected, "{text} with {old_value}");
        }
    }
}

/// Returns a deploy from the files `source`, whose service `web` serves `host`.
fn project(source: &str, services: &[&str], host: &str) -> DeployStackRequest {
    let mut spec = stack_spec("app", services);
    spec.source = source.to_owned();
    let route = HttpRoute { host: host.into(), path: "/".into(), port: 80, ..Default::default() };
    declared(&mut spec, "web").routes.push(route);
    request(&spec)
}

#[test]
fn other_files_ask_before_they_orphan_a_service_or_drop_a_route() {
    let mut site = Site::new().deployed(&project("host:/a/app.yml", &["web", "db"], "a.test"));
    for (source, services, host, prune, expected) in [
        ("host:/b/app.yml", &["web"][..], "a.test", false, "other-project"),
        ("host:/b/app.yml", &["web", "db"], "b.test", false, "other-project"),
        ("host:/b/app.yml", &["web"], "b.test", true, "other-project"),
        ("host:/b/app.yml", &["web"], "a.test", true, ""),
        ("host:/b/app.yml", &["web", "db", "cache"], "a.test", false, ""),
        ("host:/a/app.yml", &["web"], "b.test", false, ""),
        ("host:/a/app.yml#debug", &["web", "db"], "b.test", false, ""),
        ("", &["web"], "b.test", false, ""),
    ] {
        let deploy = DeployStackRequest { prune, ..project(source, services, host) };
        let verdict = site.review_deploy(Origin::Deploy, &deploy);
        for found in &verdict.unaccepted {
            let text = &found.description;
            assert!(text.contains("host:/a/app.yml") && text.contains("host:/b/app.yml"), "{text}");
        }
        assert_eq!(asked(verdict), expected, "{source} with {services:?} at {host}");
    }
}

#[test]
fn files_of_one_directory_or_repository_are_one_project() {
    for (old, new, expected) in [
        ("host:/a/app.yml", "host:/a/compose.yml", ""),
        ("host:/a/app.yml", "host:/a/app.yml:/a/override.yml#debug", ""),
        ("host:/a/app.yml", "host:/a/app.yml:/etc/override.yml", ""),
        ("git.test/shop:app.yml", "git.test/shop:deploy/app.yml:override.yml", ""),
        ("host:/a/app.yml", "host:/a/b/app.yml", "other-project"),
        ("host:/a/app.yml", "other:/a/app.yml", "other-project"),
        ("git.test/shop:app.yml", "git.test/blog:app.yml", "other-project"),
    ] {
        let mut site = Site::new().deployed(&project(old, &["web", "db"], "a.test"));
        let verdict = site.review_deploy(Origin::Deploy, &project(new, &["web"], "b.test"));
        assert_eq!(asked(verdict), expected, "{old} to {new}");
    }
}
