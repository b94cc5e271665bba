//! The stored copy of a project, and the delivery of edits to its variables and mounted files.

use shoal_proto::v1::projects_client::ProjectsClient;
use shoal_proto::v1::{DeployProjectRequest, PlanProjectRequest};
use shoal_tests::{Laptop, TestCluster, serial_guard, skip, until};

use super::stack_source::{unedited_source, upload};

const PROJECT: &str = "
services:
  a:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    env_file: .env
    environment: {DB_PASSWORD: '${PASS}'}
    labels: {password: '${PASS}'}
    volumes: [./app.conf:/app.conf, './ro.conf:/ro.conf:ro']
";

/// Returns a remote client that has `token`.
pub(crate) fn laptop(cluster: &TestCluster, token: &str) -> Laptop {
    let mut laptop = Laptop::new(cluster.switch.host(50));
    laptop.set_env("SHOAL_HOST", &cluster.managers[0].api_url());
    laptop.set_env("SHOAL_TOKEN", token);
    laptop
}

#[test]
fn edits_to_the_stored_project_and_its_export_take_effect() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let manager = &cluster.managers[0];
    manager.import_busybox();
    let token = manager.create_token("ci", &["--role", "deployer", "--stack", "t"]);
    let version = |text: &str| {
        let env = format!("# avoid $ in passwords\nUNUSED=1\nPASS=pass-{text}\n");
        upload(&[("app.yml", PROJECT), (".env", &env), ("app.conf", text), ("ro.conf", text)])
            .unwrap()
    };
    manager.with_api_client(&token, async |mut client| {
        let mut projects = ProjectsClient::new(client.transport());
        let deploy = |project| DeployProjectRequest {
            stack: "t".into(),
            project: Some(project),
            ..Default::default()
        };
        let plan = |project| PlanProjectRequest {
            stack: "t".into(),
            project: Some(project),
            ..Default::default()
        };
        projects.deploy_project(deploy(version("1"))).await.unwrap();
        let mut project = unedited_source(&mut client, "t").await;
        assert_eq!((&project.files, project.variables.len()), (&version("1").files, 0));

        project.files = version("2").files;
        let shown = format!("{:?}", projects.plan_project(plan(project.clone())).await.unwrap());
        assert!(!shown.contains("pass-2") && !shown.contains("uploaded-project"), "{shown}");
        projects.deploy_project(deploy(project.clone())).await.unwrap();

        project.variables.insert("PASS".into(), "other".into());
        let planned = projects.plan_project(plan(project)).await.unwrap().into_inner();
        assert!(
            planned
                .diagnostics
                .iter()
                .any(|diagnostic| diagnostic.file == ".env" && diagnostic.line == 3),
            "{planned:#?}"
        );
        assert!(planned.plan.unwrap().warnings.concat().contains("variable PASS overrides"));
    });
    let exec = |script| manager.ctl(&["exec", "t_a.1", "sh", "-c", script]).stdout;
    let contents = || exec("echo $PASS $DB_PASSWORD $(cat /app.conf /ro.conf)");
    until("the edit is deployed", contents, |text| text == "pass-2 pass-2 22\n");

    let laptop = laptop(&cluster, &token);
    laptop
        .shell("ctl stack export t copy; cd copy; ctl stack plan --exit-code; printf 3 >app.conf");
    assert!(laptop.ctl(&["stack", "export", "t", "copy"]).stderr.contains("is not empty"));
    exec("printf task >/app.conf");
    let refused = laptop.ctl(&["stack", "deploy", "-f", "copy/app.yml"]);
    assert!(refused.code == 1 && refused.stderr.contains("app.conf changed both"), "{refused:#?}");
    laptop.shell("cd copy; ctl stack deploy --monitor 0s --overwrite-file app.conf");
    assert_eq!(contents(), "pass-2 pass-2 32\n");
}
