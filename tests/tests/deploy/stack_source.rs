//! Projects that are not on a node: deploys from a laptop, and uploads.

use shoal_proto::v1::projects_client::ProjectsClient;
use shoal_proto::v1::{
    ComposeProject, DeployProjectRequest, GetStackRevisionRequest, PlanProjectRequest, ProjectFile,
    ValidateProjectRequest,
};
use shoal_rpc::client::Client;
use shoal_tests::{Laptop, TestCluster, serial_guard, skip, until};
use tonic::Code;

use super::round_trips;

const PROJECT: &str = "
secrets: {key: {file: ./key}, npm: {environment: NPM_TOKEN}}
services:
  web:
    build: {context: ./web, secrets: [npm]}
    command: sleep ${SECONDS}
    stop_grace_period: 0s
    env_file: web.env
    secrets: [key]
    deploy: {placement: {constraints: [node.role == worker]}}
    volumes: [./data:/data, ./data/new:/new, ./app.db:/app.db, './conf:/conf:ro', './big:/big:ro']
  idle: {image: busybox, deploy: {replicas: 0}}
";
const SMALL: &str = "
services:
  web:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    volumes: [./data:/data, './conf:/conf:ro']
";

pub(super) fn upload(files: &[(&str, &str)]) -> Option<ComposeProject> {
    let files = files.iter().map(|&(path, text)| ProjectFile {
        path: path.into(),
        content: text.into(),
        executable: false,
    });
    Some(ComposeProject { files: files.collect(), ..ComposeProject::default() })
}

/// Fetches a stack's source, and checks that it plans as no change.
pub(super) async fn unedited_source(client: &mut Client, stack: &str) -> ComposeProject {
    let request = GetStackRevisionRequest { stack: stack.into(), ..Default::default() };
    let project = client.stacks.get_stack_revision(request).await.unwrap().into_inner().project;
    let request =
        PlanProjectRequest { stack: stack.into(), project: project.clone(), ..Default::default() };
    let planned = ProjectsClient::new(client.transport()).plan_project(request).await.unwrap();
    assert!(
        planned.get_ref().plan.as_ref().is_some_and(|plan| plan.changes.is_empty()),
        "{planned:#?}"
    );
    project.unwrap()
}

#[test]
fn project_from_a_laptop_keeps_its_data_and_can_be_edited() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 1);
    let (manager, mut laptop) = (&cluster.managers[0], Laptop::new(cluster.switch.host(50)));
    manager.import_busybox();
    let token = manager.create_token("ci", &["--role", "deployer", "--stack", "shop"]);
    laptop.set_env("SHOAL_HOST", &manager.api_url());
    laptop.set_env("SHOAL_TOKEN", &token);
    laptop.set_env("NPM_TOKEN", "for builds only");
    for (name, text) in [
        ("compose.yaml", PROJECT),
        (".git/config", "[remote \"origin\"]\nurl = git@example.com:shop"),
        (".env", "SECONDS=1000"),
        ("web.env", "MODE=a"),
        ("web/Dockerfile", "FROM busybox\nCOPY Dockerfile /"),
        ("key", "key "),
        ("data/file", "seed "),
        ("app.db", "db "),
        ("conf/file", "conf "),
        ("big/file", "big "),
        ("big/padding", &"x".repeat(1 << 20)),
    ] {
        laptop.file(&format!("one/{name}"), text);
    }
    laptop.shell("cd one; ctl stack plan shop; ctl stack deploy --monitor 0s shop");
    let script = "cat /run/secrets/key /data/file /app.db /conf/file /big/file; echo $MODE";
    let contents = || laptop.ctl(&["exec", "shop_web.1", "sh", "-c", script]).stdout;
    assert_eq!(contents(), "key seed db conf big a\n");
    laptop.must(&[
        "exec",
        "shop_web.1",
        "sh",
        "-c",
        "printf 'kept ' | tee /data/file /app.db /new/a",
    ]);

    // Another checkout is the same source, and its data is not copied.
    laptop.shell(
        "cp -r one two; cd two; ctl stack plan --exit-code shop; sed -i /idle/d compose.yaml",
    );
    let deploy = ["stack", "deploy", "--monitor", "0s", "-f", "two/compose.yaml", "shop"];
    assert_eq!(laptop.must(&deploy), "Removing service shop_idle\n");

    manager.with_api_client(&token, async |mut client| {
        let mut project = unedited_source(&mut client, "shop").await;
        assert_eq!(format!("{:?}", project.variables), r#"{"NPM_TOKEN": ""}"#);
        assert!(project.files.iter().map(|file| &file.path).eq([
            "compose.yaml",
            ".env",
            "web.env",
            "app.db",
            "conf/file",
            "data/file"
        ]));
        project.files[2].content = b"MODE=b".into();
        let request =
            DeployProjectRequest { stack: "shop".into(), project: Some(project), options: None };
        ProjectsClient::new(client.transport()).deploy_project(request).await.unwrap();
        unedited_source(&mut client, "shop").await;
    });
    until("the edit is deployed", contents, |text| text == "key kept kept conf big b\n");

    let listed = laptop.must(&["stack", "export", "shop", "three"]);
    for line in ["Omitted key: secret shop_key", "Omitted big: too large", "shop_web: pinned to"] {
        assert!(listed.contains(line), "{listed}");
    }
    let deployed = laptop.shell(
        "cd three; test ! -e key; unset NPM_TOKEN; ctl stack plan --exit-code >&2; cat web.env",
    );
    assert_eq!(deployed, "MODE=b");

    // A directory on a node stays in use when a laptop takes over.
    let admin = manager.create_token("admin", &["--role", "admin"]);
    laptop.set_env("SHOAL_TOKEN", &admin);
    let _ = manager.file("conf", "");
    manager.must(&[
        "stack",
        "deploy",
        "--monitor",
        "0s",
        "-f",
        &manager.file("app.yml", &SMALL.replace("./data", "./db")),
        "app",
    ]);
    let _ = manager.file("db/file", "on the node");
    manager.with_api_client(&admin, async |mut client| unedited_source(&mut client, "app").await);
    let file = laptop.file("two/app.yml", &SMALL.replace("./data", "./db"));
    laptop.file("two/db/file", "on the laptop");
    let deploy = ["stack", "deploy", "--monitor", "0s", "-f", &file, "app"];
    laptop.must(&deploy);
    assert_eq!(laptop.must(&["exec", "app_web.1", "cat", "/data/file"]), "on the node");

    let trips = || {
        let connecting = round_trips::count(&laptop, manager, &["stack", "ls"]) - 1;
        round_trips::count(&laptop, manager, &deploy).saturating_sub(connecting)
    };
    until("an unchanged deploy takes at most five round trips", trips, |trips| *trips <= 5);
}

#[test]
fn upload_is_confined_to_its_own_files_and_limits() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let manager = &cluster.managers[0];
    manager.import_busybox();
    let token = manager.create_token("ci", &["--role", "deployer", "--stack", "shop"]);
    manager.with_api_client(&token, async |mut client| {
        let mut projects = ProjectsClient::new(client.transport());
        let stack = || "shop".to_owned();
        for (text, column, message) in [
            ("services: {a: {image: a, prots: []}}", 26, "prots"),
            ("services: {a: {image: '${PATH:?}'}}", 23, "must be set"),
            ("include: [/etc/passwd]", 11, "not part of the upload"),
            (
                "services: {a: {env_file: ../../proc/self/environ, image: a}}",
                26,
                "not part of the upload",
            ),
            (
                "secrets: {s: {file: /etc/passwd}}\nservices: {a: {image: a, secrets: [s]}}",
                21,
                "not part of the upload",
            ),
        ] {
            let project = upload(&[("app.yml", &format!("\n{text}"))]);
            let checked =
                projects.validate_project(ValidateProjectRequest { stack: stack(), project });
            let checked = checked.await.unwrap().into_inner();
            let found =
                checked.diagnostics.iter().find(|diagnostic| diagnostic.message.contains(message));
            let position = found
                .map(|diagnostic| (diagnostic.file.as_str(), diagnostic.line, diagnostic.column));
            assert_eq!(
                (checked.valid, position),
                (false, Some(("app.yml", 2, column))),
                "{checked:#?}"
            );
        }

        // Each `~` would expand to a megabyte.
        let bomb = format!("services: {{a: {{image: a, env_file: [{}]}}}}", "~/a,".repeat(5000));
        let home = format!("HOME='/{}'", "x".repeat(1 << 20));
        for (name, project, code) in [
            ("shop", upload(&[("app.yml", &bomb), (".env", &home)]), Code::InvalidArgument),
            ("shop", None, Code::InvalidArgument),
            (
                "shop",
                upload(&[("app.yml", "services: {a: {image: busybox, privileged: true}}")]),
                Code::PermissionDenied,
            ),
            (
                "",
                upload(&[("app.yml", "name: other\nservices: {a: {image: busybox}}")]),
                Code::PermissionDenied,
            ),
        ] {
            let request = PlanProjectRequest { stack: name.into(), project, ..Default::default() };
            let status = projects.plan_project(request).await.unwrap_err();
            assert_eq!(status.code(), code, "{status}");
        }

        let project = upload(&[("app.yml", SMALL), ("data/a/b", "seed "), ("conf/c", "conf")]);
        projects
            .deploy_project(DeployProjectRequest { stack: stack(), project, options: None })
            .await
            .unwrap();
        unedited_source(&mut client, "shop").await;
    });
    let contents = || manager.ctl(&["exec", "shop_web.1", "cat", "/data/a/b", "/conf/c"]).stdout;
    until("the task has the uploaded files", contents, |text| text == "seed conf");
}
