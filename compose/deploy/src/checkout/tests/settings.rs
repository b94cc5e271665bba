//! Tests of how a source's variables, domains and override file change a commit's project.

use shoal_proto::v1::{GitDomain, StackSource};

use super::*;

type Files<'a> = &'a [(&'a str, &'a str)];

const COMPOSE: &str = "deploy/compose.yaml";
const READS_ENV: (&str, &str) = (COMPOSE, "services: {web: {image: a, env_file: .env}}");
const PLACEHOLDER: (&str, &str) = ("deploy/.env", "KEY=placeholder");

/// Returns a project with the stored variables in `list`, which has `NAME=VALUE` separated by `;`.
fn storing(list: &str) -> ComposeProject {
    let pairs = list.split(';').filter_map(|entry| entry.split_once('='));
    let variables = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    ComposeProject { variables, ..ComposeProject::default() }
}

fn parse(
    project: ComposeProject,
    additions: &Additions,
    files: Files<'_>,
) -> Result<(Checkout, Stack), DeployError> {
    let directory = absolute(ROOT, "deploy");
    let settings = StackSource { directory, project: Some(project), ..StackSource::default() };
    Checkout::parse("shop", settings, additions, archive(files), None)
}

fn load(variables: &str, files: Files<'_>) -> (Checkout, Stack) {
    parse(storing(variables), &Additions::default(), files).unwrap()
}

/// Returns the sorted environment of the service `web`, separated by `;`.
fn environment(stack: &Stack) -> String {
    let service = stack.spec.services.iter().find(|service| service.name == "web").unwrap();
    let mut entries = service.spec.as_ref().unwrap().task().container().env.clone();
    entries.sort();
    entries.join(";")
}

fn with_domain(service: &str) -> Additions {
    let domain = GitDomain { host: "shop.test".into(), port: 8000, service: service.into() };
    Additions { domains: vec![domain], ..Additions::default() }
}

/// Returns each route as `SERVICE:PORT`.
fn routes(stack: &Stack) -> Vec<String> {
    let mut found = Vec::new();
    for service in &stack.spec.services {
        let routes = service.spec.iter().flat_map(|spec| &spec.routes);
        found.extend(routes.map(|route| format!("{}:{}", service.name, route.port)));
    }
    found
}

#[test]
fn stored_variables_act_as_the_env_file_of_the_project() {
    let raw = "services: {web: {image: a, env_file: [{path: .env, format: raw}]}}";
    let above = "services: {web: {image: a, env_file: ../.env}}";
    let optional = "services: {web: {image: a, env_file: [{path: ./.env, required: false}]}}";
    let inline = "services: {web: {image: a, env_file: .env, environment: [KEY=own]}}";
    let passed = "services: {web: {image: a, environment: [KEY]}}";
    let derived = "services: {web: {image: a, environment: [URL]}}";
    let own_file = "services: {web: {image: a, env_file: web.env}}";
    let cases: [(&str, Files<'_>, &str); 13] = [
        ("KEY=real", &[READS_ENV, PLACEHOLDER], "KEY=real"),
        ("KEY=real", &[READS_ENV], "KEY=real"),
        ("KEY=a $b 'c' # d\ne", &[READS_ENV], "KEY=a $b 'c' # d\ne"),
        ("KEY=a $b", &[(COMPOSE, raw), PLACEHOLDER], "KEY=a $b"),
        ("KEY=real", &[(COMPOSE, optional)], "KEY=real"),
        ("KEY=real", &[(COMPOSE, inline)], "KEY=own"),
        ("KEY=real;OTHER=1", &[(COMPOSE, passed)], "KEY=real"),
        ("KEY=real", &[READS_ENV, ("deploy/.env", "KEY=x\nURL=$KEY/")], "KEY=real;URL=real/"),
        ("KEY=real", &[(COMPOSE, derived), ("deploy/.env", "KEY=x\nURL=$KEY/")], "URL=real/"),
        ("KEY=real", &[(COMPOSE, above)], "KEY=real"),
        ("KEY=real", &[(COMPOSE, above), (".env", "SHARED=1")], "SHARED=1"),
        ("KEY=real", &[(COMPOSE, own_file), ("deploy/web.env", "A=1")], "A=1"),
        ("KEY=real", &[(COMPOSE, "include: [a/b.yml]"), ("deploy/a/b.yml", above)], "KEY=real"),
    ];
    for (variables, files, expected) in cases {
        assert_eq!(environment(&load(variables, files).1), expected, "{files:?}");
    }
}

#[test]
fn stored_variables_select_files_and_profiles() {
    let files = [
        ("deploy/app/a.yml", "services: {web: {image: a, profiles: [site]}}"),
        ("deploy/app/b.yml", "services: {web: {environment: [KEY, TAG]}}"),
        ("deploy/app/.env", "KEY=placeholder\nTAG=1"),
    ];
    let variables = "COMPOSE_FILE=app/a.yml:app/b.yml;COMPOSE_PROFILES=site;KEY=real";
    let (checkout, stack) = load(variables, &files);
    assert_eq!(environment(&stack), "KEY=real;TAG=1");
    assert_eq!(checkout.git_findings(), Some(Default::default()));
}

#[test]
fn revision_names_the_variables_in_the_env_file_and_stores_their_values_apart() {
    let (checkout, stack) = load("KEY=real", &[READS_ENV, PLACEHOLDER]);
    let stored = crate::stored_source::capture(&checkout, &stack).project.unwrap();
    assert_eq!(stored.files[1].content, b"KEY=placeholder\nKEY\n");
    assert_eq!(stored.variables, storing("KEY=real").variables);
}

#[test]
fn env_file_that_a_task_reads_itself_has_the_values() {
    for keys in ["volumes: ['./.env:/app/.env:ro']", "secrets: [s]"] {
        let secrets = "secrets: {s: {file: .env}}";
        let compose = format!("services: {{web: {{image: a, {keys}}}}}\n{secrets}");
        let (checkout, stack) = load("KEY=real;NEW=1", &[(COMPOSE, &compose), PLACEHOLDER]);
        let text = checkout.read_file(&stack, "/repository/deploy/.env", 100).unwrap();
        assert_eq!(text, b"NEW=1\nKEY=real", "{keys}");
    }
}

#[test]
fn commit_and_reference_reach_only_what_refers_to_them() {
    let additions =
        Additions { commit: "3f2a".into(), reference: "main".into(), ..Additions::default() };
    let compose = "services: {web: {image: a, env_file: .env, \
                   environment: ['V=$SHOAL_GIT_REF@$SHOAL_GIT_COMMIT']}}";
    let (_, stack) = parse(storing("A=1"), &additions, &[(COMPOSE, compose)]).unwrap();
    assert_eq!(environment(&stack), "A=1;V=main@3f2a");
}

#[test]
fn settings_without_an_effect_are_reported() {
    let project = ComposeProject {
        files: vec![secret("typo.env", ""), secret("conf/key", "")],
        profiles: vec!["prod".into()],
        ..storing("UNUSED=1;HOST=h;KEY=real;COMPOSE_PROFILES=a")
    };
    let web = "services: {web: {image: a, env_file: web.env, environment: [URL], \
               volumes: ['./conf:/conf:ro'], x-shoal-ingress: 'shop.test:80'}}";
    let files = [
        (COMPOSE, "include: [web.yml]"),
        ("deploy/web.yml", web),
        ("deploy/web.env", "KEY=placeholder"),
        ("deploy/.env", "URL=https://$HOST"),
    ];
    let (checkout, stack) = parse(project, &with_domain(""), &files).unwrap();

    let found = checkout.git_findings().unwrap().ineffective_settings;
    let names: Vec<&str> = found.iter().map(|setting| setting.name.as_str()).collect();
    assert_eq!(names, ["KEY", "COMPOSE_PROFILES", "UNUSED", "typo.env", "prod", "shop.test"]);
    assert!(found[0].description.contains("does not reach web"), "{found:?}");
    assert_eq!(routes(&stack), ["web:80"]);
}

#[test]
fn dockerfile_with_a_domain_is_a_project() {
    let files = [("deploy/Dockerfile", "FROM scratch")];
    let (_, stack) = parse(storing("KEY=real"), &with_domain(""), &files).unwrap();
    assert_eq!(routes(&stack), ["web:8000"]);
    assert_eq!(environment(&stack), "KEY=real");
    assert_eq!(stack.builds[0].context, "/repository/deploy");
    assert!(stack.warnings.is_empty(), "{:?}", stack.warnings);
    assert!(refusal(&files).contains("--domain HOST:PORT"));
}

#[test]
fn domain_goes_to_the_service_that_can_be_identified() {
    for (services, named, expected) in [
        ("app: {image: a}", "", "app:8000"),
        ("app: {image: a, ports: ['80:8000']}, shop: {build: .}", "", "app:8000"),
        ("app: {image: a, expose: [8000]}, db: {image: a}", "", "app:8000"),
        ("shop: {image: a}, worker: {build: .}", "", "shop:8000"),
        ("app: {build: .}, db: {image: a}", "", "app:8000"),
        ("app: {image: a, expose: [8000]}, db: {image: a}", "db", "db:8000"),
        ("app: {image: a}, db: {image: a}", "", "--domain SERVICE=shop.test:8000"),
        ("app: {image: a}", "typo", "no active service typo"),
    ] {
        let compose = format!("services: {{{services}}}");
        let outcome = match parse(storing(""), &with_domain(named), &[(COMPOSE, &compose)]) {
            Ok((_, stack)) => routes(&stack).join(" "),
            Err(error) => error.to_string(),
        };
        assert!(outcome.contains(expected), "{services}: {outcome}");
    }
}

#[test]
fn override_file_is_merged_over_the_files_of_the_commit() {
    let override_file = "services: {web: {environment: ['A=$KEY'], ports: !reset []}}".to_owned();
    let additions = Additions { override_file, ..with_domain("") };
    let files = [
        (COMPOSE, "services: {web: {image: a, ports: ['80:8000']}}"),
        ("deploy/compose.override.yml", "services: {web: {environment: [A=1, B=2]}}"),
    ];
    let (_, stack) = parse(storing("KEY=real"), &additions, &files).unwrap();
    assert_eq!(environment(&stack), "A=real;B=2");
    assert_eq!(routes(&stack), ["web:8000"]);
    assert!(stack.spec.services[0].spec.as_ref().unwrap().ports.is_empty());
}

#[test]
fn home_directory_is_in_the_project_and_set_only_if_needed() {
    for (variables, source, path, expected) in [
        ("", "~/.app", "/repository/deploy/~/.app", "HOME=/repository/deploy/~"),
        ("DATA=~/.app", "${DATA}/db", "/repository/deploy/~/.app/db", "HOME=/repository/deploy/~"),
        ("HOME=/repository/home", "~/.app", "/repository/home/.app", "HOME=/repository/home"),
        ("", "./data", "/repository/deploy/data", "HOME=none"),
    ] {
        let compose = format!(
            "services: {{web: {{image: a, volumes: ['{source}:/data'], \
             environment: ['HOME=${{HOME:-none}}']}}}}"
        );
        let (checkout, stack) = load(variables, &[(COMPOSE, &compose)]);

        checkout.check_mounts(&stack).unwrap();
        assert_eq!(stack.paths[0].path, path, "{source}");
        assert_eq!(environment(&stack), expected, "{source}");
    }
}
