//! Projects from templates: `ctl stack init`, and the plans of a whole catalog.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use shoal_proto::v1::projects_client::ProjectsClient;
use shoal_proto::v1::templates_client::TemplatesClient;
use shoal_proto::v1::{
    ComposeProject, ListTemplatesRequest, PlanProjectRequest, RenderTemplateRequest, TemplateEntry,
    TemplateLabel,
};
use shoal_rpc::client::Client;
use shoal_tests::{GitFixture, Output, api_client, binary, serial_guard, skip};
use tonic::Status;

/// Names a checkout of Dokploy/templates, at the commit that agent/src/api/templates.rs names.
const CHECKOUT_VARIABLE: &str = "SHOAL_TEST_CATALOG";
const MIN_VALID_PLANS: usize = 475;

const MANIFEST: &str = r#"
variables.key = "${password:32}"
[config]
env = ["KEY=${key}"]
domains = [{serviceName = "web", port = 80, host = "${domain}"}]
mounts = [{filePath = "key.txt", content = "${key}"}]
"#;
const COMPOSE: &str = r#"
services:
  web:
    image: busybox
    command: httpd -f
    stop_grace_period: 0s
    environment: {KEY: "${KEY}", STOLEN: "${CLOUD_TOKEN:-nothing}"}
    ports: [80]
    volumes: ["../files/key.txt:/key.txt:ro", "../files/data:/data"]
"#;

#[test]
fn template_is_written_once_and_deploys() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let parent = tempfile::tempdir().unwrap();
    let init = |template: &str, dir: &str| {
        let dir = parent.path().join(dir).display().to_string();
        agent.ctl(&["stack", "init", "--template", template, "--domain", "notes.internal", &dir])
    };
    let refusal = |output: Output| {
        assert_eq!(output.code, 1, "{output:#?}");
        output.stderr
    };

    let repository = server.repository("templates");
    fs::create_dir_all(repository.dir.join("blueprints/link")).unwrap();
    symlink("/etc/passwd", repository.dir.join("blueprints/link/template.toml")).unwrap();
    let files = [
        ("blueprints/link/meta.json", "{}"),
        ("blueprints/notes/meta.json", r#"{"description": "Keeps memos."}"#),
        ("blueprints/notes/template.toml", MANIFEST),
        ("blueprints/notes/docker-compose.yml", COMPOSE),
    ];
    let commit = repository.commit("Add templates", &files);
    repository.commit("Break a template", &[("blueprints/notes/template.toml", "[")]);
    let catalog = format!("{}#{commit}", repository.url);
    agent.must(&["cluster", "update", "--template-catalog", &catalog]);
    assert_eq!(server.operations(), 0);

    let found = agent.must(&["stack", "init", "--search", "memos"]);
    assert!(found.contains("notes") && !found.contains("postgres"), "{found}");
    let json = agent.must(&["stack", "init", "--search", "memos", "--format", "json"]);
    assert!(json.contains(r#""Name":"notes""#), "{json}");
    assert!(refusal(init("ntoes", "notes")).contains("did you mean notes?"));
    assert!(refusal(init("link", "notes")).contains("template.toml is missing"));

    let planned = init("notes", "notes");
    assert!(planned.stdout.contains("Plan for new stack notes"), "{planned:#?}");
    assert!(!planned.stdout.contains("ports["), "{planned:#?}");
    let env_file = parent.path().join("notes/.env");
    assert_eq!(fs::metadata(&env_file).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(refusal(init("notes", "notes")).contains("is not empty"));

    // The task gets the generated key, and nothing from the shell.
    let mut deploy = Command::new(binary("ctl"));
    deploy.current_dir(parent.path().join("notes")).env("CLOUD_TOKEN", "secret");
    let host = format!("unix://{}", agent.socket().display());
    let deployed = Output::of(deploy.args(["--host", &host, "stack", "deploy"]));
    assert_eq!(deployed.code, 0, "{deployed:#?}");
    let script = r#"test "$KEY" = "$(cat /key.txt)" && echo ${#KEY} $STOLEN"#;
    assert_eq!(agent.must(&["exec", "notes_web.1", "sh", "-c", script]).trim(), "32 nothing");

    assert!(refusal(init("notes", "again/notes")).contains("stack notes exists"));
    agent.must(&["stack", "rm", "notes"]);
    assert!(refusal(init("notes", "again/notes")).contains("ctl volume rm notes_data"));
    assert!(!parent.path().join("again").exists());
}

/// Keeps the plan from asking registries for digests.
fn without_pulls(mut project: ComposeProject) -> ComposeProject {
    let compose = &mut project.files[0].content;
    let mut text = String::new();
    for line in String::from_utf8_lossy(compose).lines() {
        if line.starts_with("    image: ") {
            text.push_str("    pull_policy: never\n");
        }
        if !line.starts_with("    pull_policy: ") {
            text.extend([line, "\n"]);
        }
    }
    *compose = text.into_bytes();
    project
}

/// Renders and plans a template as the dashboard does, and returns the number of warnings.
async fn plan(client: &Client, entry: &TemplateEntry) -> Result<usize, Status> {
    let request = RenderTemplateRequest {
        template: entry.name.clone(),
        stack: "app".to_owned(),
        domain: "app.example.com".to_owned(),
        email: "ann@example.com".to_owned(),
        ..Default::default()
    };
    let rendered = TemplatesClient::new(client.transport()).render_template(request).await?;
    let project = without_pulls(rendered.into_inner().project.unwrap());
    let has_ports = String::from_utf8_lossy(&project.files[0].content).contains("\n    ports:");

    let request = PlanProjectRequest { project: Some(project), ..Default::default() };
    let planned = ProjectsClient::new(client.transport()).plan_project(request).await?.into_inner();
    let Some(plan) = planned.plan else {
        return Err(Status::invalid_argument(planned.diagnostics[0].message.clone()));
    };

    let mut fields = plan.changes.iter().flat_map(|change| &change.fields);
    let lists_ports = fields.any(|field| field.path.starts_with("ports["));
    let has_label = entry.labels().any(|label| label == TemplateLabel::PublishedPorts);
    assert_eq!((lists_ports, has_label), (has_ports, has_ports), "{}", entry.name);
    Ok(planned.diagnostics.len() + plan.warnings.len())
}

#[test]
#[ignore = "make acceptance"]
fn public_catalog_gives_valid_plans() {
    let _permit = serial_guard();
    let Some(checkout) = std::env::var_os(CHECKOUT_VARIABLE) else {
        shoal_prereq::skip(&format!("needs a checkout of the catalog in {CHECKOUT_VARIABLE}"));
        return;
    };
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("templates");
    let blueprints = Path::new(&checkout).join("blueprints");
    assert_eq!(
        Output::of(Command::new("cp").arg("-r").arg(&blueprints).arg(&repository.dir)).code,
        0
    );
    repository.commit("Add templates", &[]);
    agent.must(&["cluster", "update", "--template-catalog", &repository.url]);

    let outcomes = api_client::call(agent, async |client: Client| {
        let mut templates = TemplatesClient::new(client.transport());
        let listed = templates.list_templates(ListTemplatesRequest::default()).await?.into_inner();
        assert_eq!(listed.catalog_error, "");

        let mut outcomes = Vec::new();
        for entry in listed.templates {
            if entry.origin != "built-in" {
                let outcome = plan(&client, &entry).await;
                outcomes.push((entry.name, outcome));
            }
        }
        Ok(outcomes)
    });

    let (mut warnings, mut refusals) = (Vec::new(), Vec::new());
    for (name, outcome) in outcomes.unwrap() {
        match outcome {
            Ok(count) => warnings.push(count),
            Err(status) => refusals.push((name, status.message().to_owned())),
        }
    }
    let quiet = warnings.iter().filter(|count| **count == 0).count();
    println!("{} valid plans, {quiet} without a warning; refused: {refusals:#?}", warnings.len());

    assert_eq!(warnings.len() + refusals.len(), fs::read_dir(&blueprints).unwrap().count());
    assert!(warnings.len() >= MIN_VALID_PLANS, "{refusals:#?}");
    assert!(refusals.iter().all(|(_, reason)| !reason.is_empty()), "{refusals:#?}");

    warnings.sort_unstable();
    assert_eq!(warnings[warnings.len() / 2], 0, "the median number of warnings");
}
