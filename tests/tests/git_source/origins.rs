//! One project gives the same result from `ctl`, from an upload and from Git.

use std::fs;
use std::process::Command;

use serde_json::json;
use shoal_proto::v1::projects_client::ProjectsClient;
use shoal_proto::v1::{ComposeProject, DeployProjectRequest, ProjectFile};
use shoal_tests::{Agent, GitFixture, GitRepository, Registry, busybox_root, serial_guard, skip};

const SERVICE: &str = "command: [sleep, '1000'], stop_grace_period: 0s, network_mode: none, \
                       deploy: {update_config: {monitor: 1ms}}";
/// The stacks, each named after the way in which it is deployed.
const STACKS: [&str; 3] = ["ctl", "upload", "git"];

/// Runs `ctl`, checks its exit code and returns all that it printed.
#[track_caller]
fn ctl(agent: &Agent, code: i32, args: &[&str]) -> String {
    let output = agent.expect_exit(code, args);
    output.stdout + &output.stderr
}

/// Commits the project in `repository`, and deploys it in every way. Returns what `ctl` printed.
fn deploy_everywhere(agent: &Agent, token: &str, repository: &GitRepository) -> String {
    repository.commit("Edit", &[]);
    ctl(agent, 0, &["stack", "deploy", "git", "--monitor=1ms", "--git", &repository.url]);

    let files = ["compose.yml", ".env"].map(|path| ProjectFile {
        path: path.to_owned(),
        content: fs::read(repository.dir.join(path)).unwrap(),
        executable: false,
    });
    let project = Some(ComposeProject { files: files.into(), ..ComposeProject::default() });
    agent.with_api_client(token, async |client| {
        let request = DeployProjectRequest { stack: "upload".into(), project, options: None };
        ProjectsClient::new(client.transport()).deploy_project(request).await.unwrap();
    });

    let file = repository.dir.join("compose.yml").display().to_string();
    ctl(agent, 0, &["stack", "deploy", "ctl", "--monitor=1ms", "-f", &file])
}

/// Waits until the variable `name` has `value` in the task of `service`.
fn expect_variable(agent: &Agent, service: &str, name: &str, value: &str) {
    let read =
        || agent.ctl(&["exec", service, "sh", "-c", &format!("printf %s \"${name}\"")]).stdout;
    shoal_tests::until(&format!("{service} has {name}={value}"), read, |read| read == value);
}

/// Returns `text` as PowerShell saves it, with `line_break`.
fn utf16(text: &str, line_break: &str) -> Vec<u8> {
    let marked = format!("\u{feff}{}", text.replace('\n', line_break));
    marked.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn same_files_give_the_same_variables_and_images() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let token = agent.create_token("dashboard", &["--role", "admin"]);
    let mut registry = Registry::new();
    registry.serve(&agent.host);
    let [root, layer] = ["root", "layer.tar"].map(|name| registry.scratch().join(name));
    busybox_root(&root);
    let packed = Command::new("tar").arg("-cf").arg(&layer).arg("-C").arg(root).arg(".").status();
    assert!(packed.unwrap().success());

    let put = |name: &str, version: u32| {
        let volumes = if name == "db" { json!({"/data": {}}) } else { json!({}) };
        let config = json!({"Env": [format!("VERSION={version}")], "Volumes": volumes});
        // The registry consumes the file.
        let copy = layer.with_file_name("copy.tar");
        fs::copy(&layer, &copy).unwrap();
        registry.put(name, "1", &[copy], &config)
    };
    let own = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let push = |version: u32| {
        let _ = (put("db", version), put("web", version));
        let manifests = [put("multi", 1), put("multi", version + 10)];
        registry.put_index_of("multi", "1", &[(&manifests[0], own), (&manifests[1], "s390x")])
    };
    let first_index = push(1);

    let address = registry.address();
    let compose = format!(
        "services:
  db: {{image: '{address}/db:1', volumes: ['data:/data'], {SERVICE}}}
  multi: {{image: '{address}/multi:1', {SERVICE}}}
  web: {{image: '{address}/web:1', env_file: .env, {SERVICE}}}
volumes: {{data: {{}}}}
"
    );
    let repository = server.repository("shop");
    let save = |name: &str, bytes: Vec<u8>| fs::write(repository.dir.join(name), bytes).unwrap();
    save("compose.yml", utf16(&compose, "\r\n"));
    save(".env", utf16("A=1\nCITY=Zürich\n", "\r"));
    deploy_everywhere(agent, &token, &repository);
    for stack in STACKS {
        expect_variable(agent, &format!("{stack}_web"), "CITY", "Zürich");
        agent.must(&["exec", &format!("{stack}_db"), "sh", "-c", "echo row >/data/rows"]);
    }

    // All tags move, and an unrelated variable changes.
    push(2);
    save(".env", "A=2\n".into());
    let printed = deploy_everywhere(agent, &token, &repository);
    assert!(
        printed.contains("is not applied to ctl_db") && !printed.contains("multi:1"),
        "{printed}"
    );
    for stack in STACKS {
        expect_variable(agent, &format!("{stack}_web"), "VERSION", "2");
        expect_variable(agent, &format!("{stack}_db"), "VERSION", "1");
        let spec =
            agent.must(&["service", "inspect", "--format", "api", &format!("{stack}_multi")]);
        assert!(spec.contains(&first_index), "{spec}");
    }

    // The image stays with the data, which outlives the stack.
    for stack in STACKS {
        agent.must(&["stack", "rm", "--force", stack]);
    }
    save(".env", "A=3\n".into());
    let printed = deploy_everywhere(agent, &token, &repository);
    assert!(printed.contains("is not applied to ctl_db"), "{printed}");
    for stack in STACKS {
        expect_variable(agent, &format!("{stack}_db"), "VERSION", "1");
        assert_eq!(agent.must(&["exec", &format!("{stack}_db"), "cat", "/data/rows"]), "row\n");
    }

    let always = compose.replace("  db: {", "  db: {pull_policy: always, ");
    save("compose.yml", always.into());
    deploy_everywhere(agent, &token, &repository);
    for stack in STACKS {
        expect_variable(agent, &format!("{stack}_db"), "VERSION", "2");
    }

    // Such an image is an input of the stack, even for a commit that changes no other.
    agent.must(&["stack", "source", "update", "git", "--poll-interval", "1s"]);
    put("db", 3);
    repository.commit("Document", &[("README", "text")]);
    expect_variable(agent, "git_db", "VERSION", "3");
}

#[test]
fn commit_stops_before_a_service_loses_its_files_or_gets_ciphertext() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("t");
    let deploy = |code, more: &[&str]| {
        let args = ["stack", "deploy", "t", "--monitor=1ms", "--git", &repository.url];
        ctl(agent, code, &[&args, more].concat())
    };
    let compose = format!(
        "services:
  db: {{image: busybox, volumes: [./data:/data], {SERVICE}}}
  web: {{image: busybox, env_file: web.env, volumes: ['./conf:/conf:ro', ./site:/site], {SERVICE}}}
"
    );

    // The stack starts on the node, and its move leaves `db` unchanged.
    let only_db = compose.split("  web:").next().unwrap();
    let local = agent.file("t.yml", only_db);
    ctl(agent, 0, &["stack", "deploy", "t", "--monitor=1ms", "-f", &local]);
    let files = [("web.env", "PASSWORD=plain"), ("conf/a", "conf"), ("site/a", "site")];
    repository.commit("Start", &[&files[..], &[("compose.yml", &compose)]].concat());
    let grant = format!("bind={}/data", agent.dir().display());
    let asked = agent.ctl(&["stack", "deploy", "t", "--monitor=1ms", "--git", &repository.url]);
    assert!(asked.code != 0 && format!("{asked:?}").contains(&grant), "{asked:?}");
    deploy(0, &["--grant", &grant]);

    for dir in ["conf", "site"] {
        repository.git(&["mv", dir, "renamed"]);
        repository.commit("Rename", &[]);
        let refusal = deploy(1, &[]);
        assert!(refusal.contains(&format!("{dir} no longer exists")), "{refusal}");
        repository.git(&["mv", "renamed", dir]);
    }

    let encrypted =
        "PASSWORD=ENC[AES256_GCM,data:3fA=,iv:Qk4=,tag:9x0=,type:str]\nsops_version=3.9.0";
    repository.commit("Encrypt", &[("web.env", encrypted)]);
    let refusal = deploy(1, &[]);
    assert!(refusal.contains("PASSWORD is still encrypted with SOPS"), "{refusal}");
    expect_variable(agent, "t_web", "PASSWORD", "plain");
    assert_eq!(agent.must(&["exec", "t_web", "cat", "/conf/a", "/site/a"]), "confsite");
}
