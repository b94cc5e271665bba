//! A deployer's workflow and limits, through a manager that is not the leader.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use shoal_proto::v1::exec_stream_request::Part;
use shoal_proto::v1::run_container_request::Part as RunPart;
use shoal_proto::v1::stacks_client::StacksClient;
use shoal_proto::v1::{
    ContainerConfig, ContainerSpec, ExecHeader, ExecStreamRequest, GetStackRevisionRequest,
    RunContainerRequest, RunHeader,
};
use shoal_tests::{Agent, TestCluster, serial_guard, skip, until};
use tonic::Code;

/// An admin's stack, whose objects have names that start with the name of the deployer's stack.
const FOREIGN: &str = r#"
services:
  db:
    image: busybox
    command: [sh, -c, "exec sleep 600 # hunter2"]
    environment: {PASSWORD: hunter2}
    stop_grace_period: 0s
    volumes: ["data:/data"]
    configs: [settings]
volumes: {data: {}}
configs: {settings: {content: hunter2}}
"#;

const OWN: &str = r#"
services:
  web:
    build: .
    command: [sh, -c, "echo ready; exec sleep 600"]
    environment: {VERSION: first}
    stop_grace_period: 0s
    ports: ["8080:80"]
    x-shoal-ingress: [{host: shop.test, port: 80, tls: none}]
    healthcheck: {disable: true}
    volumes: ["data:/data", "./key:/copy:ro", "./seed:/seed"]
    secrets: [key, shop_api]
    deploy: {placement: {constraints: [node.hostname == m1]}, update_config: {monitor: 0s}}
volumes: {data: {}}
secrets: {key: {file: ./key}, shop_api: {external: true}}
"#;

/// Fails if another build has written to the cache mount.
const DOCKERFILE: &str =
    "FROM busybox\nRUN --mount=type=cache,target=/cache mkdir /cache/used && echo own > /own\n";

/// Runs `ctl` with a token. Command lines are split at spaces.
pub(crate) struct TokenUser<'a> {
    pub(crate) agent: &'a Agent,
    pub(crate) token: String,
}

impl TokenUser<'_> {
    pub(crate) fn run(&self, line: &str) -> shoal_tests::Output {
        self.agent.ctl_with_token(&self.token, &Vec::from_iter(line.split(' ')))
    }

    pub(crate) fn must(&self, line: &str) -> String {
        let output = self.run(line);
        assert_eq!(output.code, 0, "{line}: {}", output.stderr);
        output.stdout
    }

    pub(crate) fn is_denied(&self, line: &str, needed: &str) {
        let output = self.run(line);
        let names_it =
            output.stderr.contains("permission denied") && output.stderr.contains(needed);
        assert!(output.code != 0 && names_it, "{line}: {}", output.stderr);
    }
}

#[test]
fn deployer_runs_its_own_stack_and_reaches_nothing_else() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(2, 0);
    let agent = &cluster.managers[1];
    let user =
        |name, options: &[&str]| TokenUser { agent, token: agent.create_token(name, options) };
    let grants = ["--grant", "port=8080", "--grant", "domain=shop.test"];
    let ci = user("ci", &[&["--role", "deployer", "--stack", "shop"][..], &grants].concat());
    let viewer = user("screen", &["--role", "viewer"]);
    agent.import_busybox();
    agent.must(&["stack", "deploy", "-c", &agent.file("bank.yaml", FOREIGN), "shop_bank"]);

    let project = format!("{}/project", agent.dir().display());
    std::fs::create_dir_all(format!("{project}/seed")).unwrap();
    for (name, text) in [
        ("Dockerfile", DOCKERFILE),
        ("key", "key\n"),
        ("seed/file", "seed\n"),
        ("compose.yaml", OWN),
    ] {
        std::fs::write(format!("{project}/{name}"), text).unwrap();
    }
    let other_build = agent.file("Dockerfile", &DOCKERFILE.replace("own", "other"));
    agent.must(&["build", "-t", "shop_bank-tool", "-f", &other_build, &project]);

    deploys_and_debugs(&ci, &project);
    runs_one_off_commands(&ci, &cluster.managers[0]);
    learns_all_missing_grants_before_a_build(&ci, &project);
    cannot_leave_its_stack(&ci, &project);
    reads_no_foreign_values(&ci, &viewer);
    needs_a_grant_for_host_access(&ci);
    revocation_ends_exec(&ci);

    let recorded = [
        "stack create",
        "api exec (name=shop_web",
        "image=busybox, method=Exec",
        "api denied (name=shop_bank_db",
    ];
    let events = ["events", "--since", "1h", "--until", "0s", "-f", "by=token:ci"];
    until(
        "the leader has the deployer's events",
        || cluster.managers[0].must(&events),
        |events| recorded.iter().all(|event| events.contains(event)),
    );
}

fn deploys_and_debugs(ci: &TokenUser<'_>, project: &str) {
    ci.must(&format!("secret create shop_api {project}/key"));
    ci.must(&format!("stack plan -c {project}/compose.yaml shop"));
    ci.must(&format!("stack deploy -c {project}/compose.yaml shop"));
    let files = ci.must("exec shop_web cat /own /run/secrets/shop_api /copy /seed/file");
    assert_eq!(files, "own\nkey\nkey\nseed\n");
    assert_eq!(ci.must("exec --image busybox shop_web cat /proc/1/root/own"), "own\n");
    ci.must(&format!("cp {project}/key shop_web:/data/"));
    until("the task logs", || ci.must("service logs shop_web"), |logs| logs.contains("ready"));
    assert!(ci.must("service inspect shop_web").contains("VERSION=first"));
}

/// `node` has the service's volume, and is not the manager that `ci` calls.
fn runs_one_off_commands(ci: &TokenUser<'_>, node: &Agent) {
    let like = "run --rm --like shop_web";
    assert_eq!(ci.must(&format!("{like} cat /own /run/secrets/key /data/key")), "own\nkey\nkey\n");
    let env = ci.must(&format!("{like} -e LEVEL=debug env"));
    assert!(env.contains("LEVEL=debug") && env.contains("VERSION=first"), "{env}");
    assert_eq!(ci.run(&format!("{like} false")).code, 1);
    ci.is_denied(&format!("{like} -v /:/host true"), "setting mounts");
    ci.is_denied("run --rm --like shop_bank_db true", "stack shop_bank");
    ci.is_denied("run --rm busybox true", "\"ctl run\" needs the admin role");

    // The container ends with its call.
    let containers = || node.must(&["ps", "--all", "--no-trunc"]);
    ci.agent.with_api_client(&ci.token, async |mut client| {
        let spec = Some(ContainerSpec {
            args: vec!["sleep".to_owned(), "4321".to_owned()],
            ..ContainerSpec::default()
        });
        let service_name = "shop_web".to_owned();
        let config =
            ContainerConfig { service_name, spec, auto_remove: true, ..Default::default() };
        let header = RunHeader { config: Some(config), ..RunHeader::default() };
        let first = RunContainerRequest { part: Some(RunPart::Header(header)) };
        let _output = client.containers.run_container(stream::iter([first])).await.unwrap();
        assert!(containers().contains("sleep 4321"));
    });
    until("the container is removed", containers, |all| !all.contains("sleep 4321"));
}

fn learns_all_missing_grants_before_a_build(ci: &TokenUser<'_>, project: &str) {
    let file = format!("{project}/more.yaml");
    let service = "{build: ., image: tool, ports: ['22:22'], cap_add: [SYS_TIME]}";
    std::fs::write(&file, format!("services: {{more: {service}}}")).unwrap();

    let refused = ci.run(&format!("stack deploy -c {file} shop"));
    let flags = "--grant-add image=tool --grant-add port=22 --grant-add capability=SYS_TIME";
    assert!(refused.code != 0 && refused.stderr.contains(flags), "{refused:#?}");
    assert!(!refused.stderr.contains("FROM"), "{refused:#?}");
}

fn cannot_leave_its_stack(ci: &TokenUser<'_>, project: &str) {
    let foreign = "stack shop_bank";
    for (line, needed) in [
        ("exec shop_bank_db true", foreign),
        ("exec --image busybox shop_bank_db true", foreign),
        ("cp shop_bank_db:/data -", foreign),
        ("service logs shop_bank_db", foreign),
        ("service scale shop_bank_db=0", foreign),
        ("stack rm shop_bank", foreign),
        ("stack stop shop_bank", foreign),
        ("stack stop shop shop_bank", foreign),
        ("stack promote shop", "admin"),
        ("exec --privileged shop_web true", "grant host"),
        ("tag shop-web busybox", "grant image=busybox"),
        ("service update --network-add shop_bank_default shop_web", "grant network="),
        ("service update --config-add shop_bank_settings shop_web", "grant config="),
        ("service update --mount-add src=shop_bank_data,dst=/x shop_web", "grant volume="),
        (&format!("build --allow security.insecure {project}"), "grant host"),
        (&format!("build -t busybox {project}"), "grant image=busybox"),
    ] {
        ci.is_denied(line, needed);
    }

    // The node has this image, but the deployer may only get it from a registry.
    let refused = ci.run("exec --image shop_bank-tool shop_web true");
    assert!(refused.code != 0 && refused.stderr.contains("registry"), "{refused:#?}");
}

fn reads_no_foreign_values(ci: &TokenUser<'_>, viewer: &TokenUser<'_>) {
    for user in [ci, viewer] {
        for line in ["service inspect shop_bank_db", "stack ps shop_bank --format api"] {
            let shown = user.must(line);
            assert!(shown.contains("PASSWORD=") && !shown.contains("hunter2"), "{line}: {shown}");
        }
        assert!(!user.must("config inspect --pretty shop_bank_settings").contains("hunter2"));
        let source = user.agent.with_api_client(&user.token, async |client| {
            let request =
                GetStackRevisionRequest { stack: "shop_bank".to_owned(), ..Default::default() };
            StacksClient::new(client.transport()).get_stack_revision(request).await
        });
        assert!(source.unwrap().into_inner().project.is_none());
        let diff = user.must("stack history shop_bank --revision 1 --reveal --format api");
        assert!(diff.contains("environment.PASSWORD") && !diff.contains("hunter2"), "{diff}");
        user.is_denied("stack history shop_bank --source", "deployer role");
    }
    assert!(!viewer.must("container inspect shop_bank_db").contains("hunter2"));
    assert!(viewer.must("service logs shop_web").contains("ready"));
    viewer.is_denied("exec shop_web true", "\"ctl exec\" needs the deployer role");
}

fn needs_a_grant_for_host_access(ci: &TokenUser<'_>) {
    let (grant, update) = ("capability=SYS_ADMIN", "service update --cap-add SYS_ADMIN shop_web");
    ci.is_denied(update, grant);
    ci.agent.must(&["token", "update", "ci", "--grant-add", grant]);
    until("the grant applies", || ci.run("token whoami"), |shown| shown.stdout.contains(grant));
    ci.must(update);
    ci.agent.must(&["token", "update", "ci", "--grant-rm", grant]);
    // This read waits until the manager has applied the change.
    assert!(!ci.agent.must(&["token", "ls"]).contains(grant));
    ci.is_denied("exec shop_web true", grant);
    ci.is_denied("run --rm --like shop_web true", grant);
    ci.is_denied("cp shop_web:/data -", grant);
    ci.must("stack rollback shop --to 1");
    ci.is_denied("service rollback shop_web", grant);
    ci.is_denied("stack rollback shop", grant);
}

fn revocation_ends_exec(ci: &TokenUser<'_>) {
    let status = ci.agent.with_api_client(&ci.token, async |mut client| {
        let header = ExecHeader {
            container: "shop_web".to_owned(),
            command: vec!["cat".to_owned()],
            stdin: true,
            ..ExecHeader::default()
        };
        let input = stream::iter([ExecStreamRequest { part: Some(Part::Header(header)) }]);
        let output = client.containers.exec_container(input.chain(stream::pending())).await;
        let mut errors =
            output.unwrap().into_inner().skip_while(|part| std::future::ready(part.is_ok()));
        ci.agent.must(&["token", "revoke", "ci"]);
        tokio::time::timeout(Duration::from_secs(60), errors.next()).await.unwrap()
    });
    assert_eq!(status.unwrap().unwrap_err().code(), Code::Unauthenticated);
    until("the command exits", || ci.agent.must(&["top", "shop_web"]), |top| !top.contains("cat"));
}
