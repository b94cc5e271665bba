//! An unprivileged user on another machine builds, plans, deploys, execs and rolls back, while the
//! leader is killed.

use std::thread;

use shoal_tests::{Agent, Laptop, Sshd, TestCluster, serial_guard, skip, until};

/// Release 2 becomes healthy only once the test lets it, so that its deploy is certain to be in
/// progress when the leader dies.
const COMPOSE: &str = r#"
services:
  web:
    build: .
    command: sleep 1000
    stop_grace_period: 0s
    healthcheck:
      test: grep -qv 2 /release || test -e /go
      interval: 500ms
      start_period: 5m
      start_interval: 500ms
    deploy:
      placement: {constraints: [node.role == worker]}
"#;
const LABELED: &str =
    "services: {idle: {image: busybox, deploy: {replicas: 0, labels: {round: '$ROUND'}}}}";

/// Points the current context at all managers, with the leader at `position`. Returns the leader.
fn use_context(cluster: &TestCluster, laptop: &Laptop, urls: &[String], position: usize) -> usize {
    cluster.wait_until_healthy();
    let leader =
        until("a leader", || cluster.leader(&cluster.managers[0]), Option::is_some).unwrap();
    let mut urls = urls.to_vec();
    urls.swap(position, leader);
    let _ = laptop.ctl(&["context", "rm", "-f", "prod"]);
    laptop.shell(&format!("ctl context create prod {}; ctl context use prod", urls.join(" ")));
    leader
}

fn release_and_roll_back(cluster: &mut TestCluster, laptop: &Laptop, urls: &[String]) {
    let leader = use_context(cluster, laptop, urls, 0);
    laptop.file("shop/compose.yaml", COMPOSE);
    laptop.file("shop/Dockerfile", "FROM busybox\nCOPY release /\n");
    laptop.shell("cd shop; echo 1 >release; ctl stack build; ctl stack deploy");
    let plan =
        laptop.shell("cd shop; echo 2 >release; sed -i s/1000/2000/ compose.yaml; ctl stack plan");
    assert!(plan.contains("2000"), "{plan}");
    let release = || laptop.ctl(&["exec", "shop_web", "cat", "/release"]);
    assert_eq!(release().stdout, "1\n");
    thread::scope(|scope| {
        scope.spawn(|| laptop.shell("cd shop; ctl stack deploy --build --timeout 2m"));
        until("release 2 has started", release, |output| output.stdout == "2\n");
        cluster.managers[leader].kill("-9");
        laptop.must(&["exec", "shop_web", "touch", "/go"]);
    });
    laptop.must(&["stack", "rollback", "shop"]);
    assert_eq!(release().stdout, "1\n");
    cluster.managers[leader].restart();
}

/// Kills the leader at an arbitrary point of a series of deploys, with the client connected to the
/// leader and then to a follower. Every deploy must succeed and create exactly one revision.
fn deploy_continuously(cluster: &mut TestCluster, laptop: &Laptop, urls: &[String]) {
    laptop.file("labeled.yaml", LABELED);
    for position in [0, 1] {
        let leader = use_context(cluster, laptop, urls, position);
        let script = format!(
            "for n in $(seq 0 11); do ROUND=$n ctl stack deploy -f labeled.yaml shop{position} \
             --detach --resolve-image never --expected-revision $n; touch started{position}; done"
        );
        thread::scope(|scope| {
            scope.spawn(|| laptop.shell(&script));
            let has_started = || laptop.path(&format!("started{position}")).exists();
            until("the first deploy is done", has_started, |done| *done);
            cluster.managers[leader].kill("-9");
        });
        cluster.managers[leader].restart();
    }
}

#[test]
#[ignore = "make acceptance"]
fn deployer_with_a_token_outlasts_the_leader() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::with_api(3, 1);
    let mut laptop = Laptop::new(cluster.switch.host(50));
    let token = cluster.managers[0].create_token("ci", &["--role", "deployer", "--stack", "shop*"]);
    laptop.set_env("SHOAL_TOKEN", &token);
    let urls: Vec<_> = cluster.managers.iter().map(Agent::api_url).collect();
    release_and_roll_back(&mut cluster, &laptop, &urls);
    deploy_continuously(&mut cluster, &laptop, &urls);
}

#[test]
#[ignore = "make acceptance"]
fn ssh_user_outlasts_the_leader() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut cluster = TestCluster::start(3, 1);
    let laptop = Laptop::new(cluster.switch.host(50));
    let servers: Vec<_> = cluster.managers.iter().map(|agent| Sshd::start(&agent.host)).collect();
    laptop.allow_ssh(&servers.iter().collect::<Vec<_>>());
    let url =
        |(sshd, agent): (&Sshd, &Agent)| format!("{}{}", sshd.url(), agent.socket().display());
    let urls: Vec<_> = servers.iter().zip(&cluster.managers).map(url).collect();
    release_and_roll_back(&mut cluster, &laptop, &urls);
    deploy_continuously(&mut cluster, &laptop, &urls);
}
