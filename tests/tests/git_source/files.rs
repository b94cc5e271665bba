//! The committed files of mounted paths reach the tasks
//! (docs/internals/project-files.md#delivery-to-volumes).

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};

use shoal_tests::{API_FLAGS, Agent, GitFixture, GitRepository, GitServer, TestCluster, until};

const SERVICE: &str = "image: busybox, command: [sleep, '1000'], stop_grace_period: 0s";
const FAST: &str = "update_config: {parallelism: 0, monitor: 1ms}";

/// Writes a `conf` directory that no payload can hold, with a file of every type.
fn write_large_dir(repository: &GitRepository, files: usize) {
    let conf = repository.dir.join("conf");
    fs::create_dir_all(conf.join("many")).unwrap();
    for number in 0..files {
        fs::write(conf.join(format!("many/{number}")), number.to_string()).unwrap();
    }

    fs::write(conf.join("photo"), vec![0xff; 1_500_000]).unwrap();
    fs::write(conf.join("empty"), "").unwrap();
    fs::write(conf.join("run"), "#!/bin/sh\necho ran\n").unwrap();
    fs::set_permissions(conf.join("run"), Permissions::from_mode(0o755)).unwrap();
    symlink("app.conf", conf.join("link")).unwrap();
}

/// Runs a script in the first task of `service`, and returns its output on one line.
fn in_task(agent: &Agent, service: &str, script: &str) -> String {
    agent.ctl(&["exec", service, "sh", "-c", &format!("echo $({script})")]).stdout
}

#[track_caller]
fn deploy(agent: &Agent, repository: &GitRepository, code: i32) -> String {
    let output = agent.ctl(&["stack", "deploy", "t", "--monitor=1ms", "--git", &repository.url]);
    let all = output.stdout + &output.stderr;
    assert_eq!(output.code, code, "{all}");
    all
}

#[test]
fn files_of_every_type_arrive_and_those_of_a_task_are_protected() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("t");
    let compose = format!(
        "services:
          web: {{{SERVICE}, user: '1000', deploy: {{{FAST}}}, volumes: [./conf:/conf, ./data:/data]}}
          all: {{{SERVICE}, deploy: {{mode: global, {FAST}}}, volumes: ['./photo:/photo:ro']}}
          home: {{{SERVICE}, deploy: {{{FAST}}}, volumes: ['~/.app:/app', '~/.keys:/keys:ro']}}"
    );
    write_large_dir(&repository, 1);
    let photo = "x".repeat(1_500_000);
    repository
        .commit("Start", &[("compose.yml", &compose), ("conf/app.conf", "one"), ("photo", &photo)]);
    let result = deploy(agent, &repository, 0);

    assert!(result.contains("~/.keys is not in the repository"), "{result}");
    assert_eq!(in_task(agent, "t_home", "touch /app/x; find /app /keys"), "/app /app/x /keys\n");

    let script = "cd /conf; touch /data/x many/own && ./run; cat link; stat -c%s photo empty";
    assert_eq!(in_task(agent, "t_web", script), "ran one1500000 0\n");
    assert_eq!(in_task(agent, "t_all", "stat -c%s /photo"), "1500000\n");

    fs::remove_file(repository.dir.join("conf/many/0")).unwrap();
    repository.commit("Edit", &[("conf/app.conf", "two")]);
    deploy(agent, &repository, 0);
    assert_eq!(in_task(agent, "t_web", "cd /conf; ls many; cat link; echo task >run"), "own two\n");

    repository.commit("Conflict", &[("conf/run", "new")]);
    let refusal = deploy(agent, &repository, 1);
    assert!(refusal.contains("conf/run changed both"), "{refusal}");
}

#[test]
#[ignore = "make acceptance"]
fn large_directory_survives_the_leader_and_rolls_back() {
    let mut cluster = TestCluster::start_with(3, 0, API_FLAGS);
    let server = GitServer::start(&cluster.switch);
    let repository = server.repository("t");
    let compose = format!(
        "services: {{web: {{{SERVICE}, deploy: {{mode: global, {FAST}}}, volumes: [./conf:/conf]}}}}"
    );
    cluster.managers.iter().for_each(Agent::import_busybox);
    write_large_dir(&repository, 4100);
    repository.commit("Start", &[("compose.yml", &compose), ("conf/app.conf", "one")]);
    deploy(&cluster.managers[0], &repository, 0);

    let leader = cluster.leader(&cluster.managers[0]).unwrap();
    drop(cluster.managers.remove(leader));
    let agent = &cluster.managers[0];
    let nodes = || agent.ctl(&["node", "ls"]).stdout.to_lowercase();
    until("the leader is down", nodes, |list| list.contains("down"));
    // The task on the former leader prints nothing.
    let read =
        |slot| in_task(agent, &format!("t_web.{slot}"), "ls /conf/many | wc -l; cat /conf/link");
    let contents = || [1, 2, 3].map(read).concat();

    repository.commit("Edit", &[("conf/app.conf", "two")]);
    deploy(agent, &repository, 0);
    until("the edit arrives", contents, |text| text == "4100 two\n4100 two\n");

    agent.must(&["stack", "rollback", "--monitor=1ms", "t"]);
    until("the edit is undone", contents, |text| text == "4100 one\n4100 one\n");
}

#[test]
#[ignore = "make acceptance"]
fn commit_stops_if_a_checkout_on_a_node_has_other_files() {
    let GitFixture { agent, server, .. } = &GitFixture::start();
    let repository = server.repository("t");
    let compose = format!("services: {{web: {{{SERVICE}, volumes: [./conf:/conf]}}}}");
    repository.commit("Start", &[("compose.yml", &compose), ("conf/app.conf", "one")]);

    let clone = agent.dir().join("clone").display().to_string();
    repository.git(&["clone", "--quiet", ".", &clone]);
    agent.must(&["stack", "deploy", "--monitor=1ms", "-f", &format!("{clone}/compose.yml"), "t"]);

    repository.commit("Edit", &[("conf/app.conf", "two")]);
    let grant = format!("--grant=bind={clone}/conf");
    let output = agent.ctl(&["stack", "deploy", "t", &grant, "--git", &repository.url]);
    let all = output.stdout + &output.stderr;
    assert!(
        output.code == 1 && all.contains("cannot deliver the changes to conf/app.conf"),
        "{all}"
    );

    fs::write(format!("{clone}/conf/app.conf"), "two").unwrap();
    let result = deploy(agent, &repository, 0);
    assert!(result.contains("files that were deleted from ./conf before this commit"), "{result}");

    in_task(agent, "t_web", "touch /conf/own");
    fs::remove_file(repository.dir.join("conf/app.conf")).unwrap();
    repository.commit("Delete", &[]);
    let refusal = deploy(agent, &repository, 1);
    assert!(refusal.contains("cannot deliver the deletion of conf/app.conf,"), "{refusal}");

    fs::remove_file(format!("{clone}/conf/app.conf")).unwrap();
    deploy(agent, &repository, 0);
    assert_eq!(in_task(agent, "t_web", "ls /conf"), "own\n");
}
