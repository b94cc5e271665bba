//! Changes that are made outside a stack's files, and how plans and listings show a stack.

use shoal_proto::v1::projects_client::ProjectsClient;
use shoal_proto::v1::{DeployProjectRequest, GetStackRevisionRequest};
use shoal_tests::{Laptop, TestCluster, serial_guard, skip, until};

const FILE: &str = "
services:
  web:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    environment: {MODE: old}
    # route
  db:
    image: busybox
    entrypoint: /missing
    ports: ['8090-8092:90-92']
    mem_limit: 64m
    volumes: ['data:/data']
    depends_on: [web]
volumes: {data: {}}
";
const FIRST_PLAN: &str = "\
+ network shop_default
+ service shop_db
    + depends_on[web]: true
    + deploy.resources.limits.memory: 64M
    + entrypoint: [/missing]
    + ports[90-92].published: 8090-8092
    + volumes[/data].source: shop_data
+ service shop_web
    + command: [sleep, 1000]
    + environment.MODE: (hidden)
    + stop_grace_period: 0s
+ volume shop_data
";

#[test]
fn deploys_name_the_changes_that_they_undo() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let (manager, mut laptop) = (&cluster.managers[0], Laptop::new(cluster.switch.host(50)));
    manager.import_busybox();
    laptop.set_env("SHOAL_HOST", &manager.api_url());
    let role = ["--role", "deployer", "--stack", "shop", "--grant", "port=8090-8092"];
    let deployer = manager.create_token("ci", &role);
    laptop.set_env("SHOAL_TOKEN", &deployer);
    laptop.file("compose.yaml", &format!("name: shop{FILE}"));
    let expect = |line: &str, parts: &[&str]| {
        let done = laptop.ctl(&line.split(' ').collect::<Vec<_>>());
        let text = done.stdout + &done.stderr;
        assert!(done.code == 0 && parts.iter().all(|part| text.contains(part)), "{line}: {text}");
        text
    };
    let plan = expect("stack plan", &["--reveal"]);
    let plan: String =
        plan.split_inclusive('\n').filter(|line| !line.contains("+ image:")).collect();
    assert!(plan.starts_with(FIRST_PLAN), "{plan}");
    expect("stack deploy -d", &[]);
    until("db has failed", || expect("stack ls", &[]), |text| text.contains("unhealthy"));
    expect("service ls", &["STATE", "unhealthy"]);
    expect("stack ps", &["shop_web.1"]);
    expect("stack logs", &[]);

    expect("service scale -d shop_web=2", &[]);
    let kept = expect("stack deploy -d", &["Keeping shop_web scaled to 2"]);
    assert!(!kept.contains("undoes") && !kept.contains("Updating service shop_web"), "{kept}");

    expect("service update -d --env-add DEBUG=1 shop_web", &[]);
    let manual = "token:ci changed environment.DEBUG of service shop_web by hand";
    expect("stack ls", &[manual]);
    let admin = manager.create_token("ann", &["--role", "admin"]);
    manager.with_api_client(&admin, async |mut client| {
        let request = GetStackRevisionRequest { stack: "shop".into(), ..Default::default() };
        let stored = client.stacks.get_stack_revision(request).await.unwrap().into_inner();
        let mut project = stored.project.unwrap();
        let route = "x-shoal-ingress: {host: new.test, port: 80, tls: none}";
        project.files[0].content = FILE.replace("old", "new").replace("# route", route).into();
        let request =
            DeployProjectRequest { stack: "shop".into(), project: Some(project), options: None };
        let done = ProjectsClient::new(client.transport()).deploy_project(request).await.unwrap();
        let deployed = done.into_inner().deployed.unwrap();
        assert_eq!(deployed.warnings, [format!("this deploy undoes a change: {manual}")]);
        assert!(deployed.notes[0].starts_with("Keeping shop_web"), "{:?}", deployed.notes);
    });

    let edit = "token:ann changed environment.MODE, x-shoal-ingress[new.test] of service shop_web \
                in the dashboard's editor";
    expect("stack ls", &[edit]);
    let refusal = manager.expect_exit(1, &["stack", "rm", "shop"]).stderr;
    assert!(refusal.contains("dashboard") && refusal.contains("--accept lost-source"), "{refusal}");
    expect("stack rollback --dry-run shop", &["this rollback undoes", edit]);
    expect("stack plan --reveal", &[edit, "environment.MODE: new -> old"]);
    let refused = laptop.ctl(&["stack", "deploy", "-d"]);
    let names_remedies = ["--accept dashboard-edit", "ctl stack export shop", edit]
        .iter()
        .all(|part| refused.stderr.contains(part));
    assert!(refused.code == 1 && names_remedies, "{refused:#?}");

    // The user of a current export has seen the edit, and may change it further.
    let planned = laptop.shell(&format!(
        "export SHOAL_TOKEN={admin}; ctl stack export shop copy; cd copy
         sed -i s/new/next/g compose.yaml; ctl stack plan"
    ));
    assert!(planned.contains("next.test") && !planned.contains("dashboard-edit"), "{planned}");
    expect("stack ls", &[edit]);
    expect("stack deploy -d --accept dashboard-edit", &["warning: this deploy undoes", edit]);
    assert!(!expect("stack ls", &[]).contains("DRIFT"));

    expect("stack stop -d shop", &["Stopping service shop_web"]);
    expect("stack plan", &["state: stopped -> started"]);
    expect("stack rollback -d shop", &[]);
    assert!(!expect("service ls", &[]).contains("stopped"));

    assert_eq!(manager.must(&["complete", "token", "revoke", ""]), "ann\nci\n");
    let join = manager.must(&["cluster", "join-token", "worker"]);
    assert!(join.contains("ctl node add") && join.contains("systemctl"), "{join}");
}
