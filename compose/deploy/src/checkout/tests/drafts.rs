//! Which variables and files a commit is found to lack.

use super::*;

/// Describes the missing inputs of a compose file, and returns whether the project could be loaded.
async fn missing(compose: &str) -> Result<(String, bool), DeployError> {
    let files =
        [("deploy/compose.yaml", compose), ("deploy/app.env", "A=${IN_FILE:?}"), DOCKERFILE];
    let settings = StackSource { directory: absolute(ROOT, "deploy"), ..StackSource::default() };
    let parse = async |settings: StackSource| {
        Checkout::parse("shop", settings, &Additions::default(), archive(&files), None)
    };
    let draft = draft::load(settings, parse).await?;

    let mut names = draft.missing.files;
    for variable in draft.missing.variables {
        names.push(format!("{}{}", variable.name, if variable.required { "!" } else { "?" }));
    }
    names.sort();
    Ok((names.join(" "), draft.project.is_some()))
}

#[tokio::test]
async fn every_missing_variable_and_file_is_listed() {
    for (service, rest, expected, is_loaded) in [
        ("hostname: '${A:-a}'", "", "", true),
        ("command: 'a ${A:?} ${B?} ${C}', hostname: '${D:?}'", "", "A! B! C? D!", true),
        ("ports: ['${PORT:?}:80'], env_file: [a.env, ../b.env]", "", "../b.env PORT! a.env", true),
        ("env_file: ['${STAGE:?}.env', app.env]", "", "IN_FILE! STAGE!", true),
        ("volumes: ['./app.conf:/app.conf', './data:/data']", "", "app.conf", true),
        ("secrets: [a, b]", "secrets: {a: {file: a.key}, b: {environment: B}}", "B! a.key", true),
        ("build: {context: ../app, secrets: [a]}", "secrets: {a: {file: a.key}}", "a.key", true),
        ("volumes: ['${DATA}:/data:rw'], labels: {a: '${NAME}'}", "", "DATA! NAME?", false),
    ] {
        let compose = format!("services: {{web: {{image: web, {service}}}}}\n{rest}");
        assert_eq!(missing(&compose).await.unwrap(), (expected.to_owned(), is_loaded), "{compose}");
    }
}

#[tokio::test]
async fn invalid_project_fails_although_a_variable_is_unset() {
    let error =
        missing("services: {web: {imagee: web, labels: {a: '${NAME}'}}}").await.unwrap_err();
    assert!(error.to_string().contains("imagee"), "{error}");
}
