//! The events, error phrases and swarm commands on which scripts and tools depend.

use shoal_tests::{Agent, DockerCli, serial_guard, skip, until};

use super::containers::words;

#[test]
fn events_errors_and_swarm_commands_match_docker() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let docker = agent.docker();
    let must = |line: &str| docker.must(&words(line));
    must("create --name seed busybox");
    docker.must(&["commit", "-c", "LABEL ver=1", "-c", "ENTRYPOINT [\"false\"]", "seed", "app:1"]);
    must("run -d --name web --entrypoint= -p 8080:80 -v /data app:1 sleep 600");
    assert_eq!(docker.must(&["inspect", "-f", "{{json .Config.Entrypoint}}", "web"]), "[]\n");
    check_errors(&docker);
    check_events(&docker);
    check_tasks(&agent, &docker);
    check_swarm(&agent, &docker);
}

fn check_errors(docker: &DockerCli) {
    docker.must(&words("network create --subnet 10.71.0.0/24 n1"));
    for (line, phrase) in [
        ("rm web", "container is running: stop the container before"),
        ("rmi app:1", "unable to remove repository reference"),
        ("run --rm -p 8080:80 busybox true", "port is already allocated"),
        ("network create --subnet 10.71.0.0/16 n2", "Pool overlaps with other one"),
        ("network connect bridge web", "endpoint with name web already exists in network bridge"),
        ("network connect missing web", "network missing not found"),
        ("network connect host web", "connected to host network"),
        ("network disconnect n1 web", "is not connected to network n1"),
        ("network disconnect -f n1 missing", "No such container"),
        ("swarm init", "This node is already part of a swarm."),
        ("swarm leave", "participating as a manager"),
        ("swarm update --task-history-limit 1", "does not support"),
    ] {
        docker.must_fail(&words(line), phrase);
    }
}

fn events(docker: &DockerCli, filters: &str) -> String {
    let line = format!("events --since 1 --until {} --format {{{{.Action}}}} {filters}", now());
    words(&docker.must(&words(&line))).join(" ")
}

/// Returns the Unix time with its fraction, because the CLI rounds relative times to seconds.
fn now() -> String {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap();
    format!("{}.{:09}", now.as_secs(), now.subsec_nanos())
}

fn check_events(docker: &DockerCli) {
    for line in ["top web", "rm -fv web", "tag app:1 app:2", "rmi app:2"] {
        docker.must(&words(line));
    }
    assert_eq!(events(docker, "-f label=ver=1"), "create start top kill die destroy tag");
    assert_eq!(events(docker, "-f type=volume"), "create mount unmount destroy");
    assert_eq!(events(docker, "-f image=app -f event=start -f event=untag"), "start untag");
}

fn check_tasks(agent: &Agent, docker: &DockerCli) {
    agent.must(&words(
        "service create -d --name job --stop-grace-period 0s --entrypoint sleep app:1 600",
    ));
    let filters = "-f label=ver=1 -f label=com.docker.swarm.service.name=job";
    until("the task starts", || events(docker, filters), |seen| seen == "create start");
    let id = docker.must(&words("ps -q --no-trunc"));
    let pattern = format!("/containers/{}/hostname", id.trim());
    docker.must(&["exec", id.trim(), "grep", &pattern, "/proc/self/mountinfo"]);

    let mount = "type=bind,src=/var/lib/docker/volumes/shoal-test,dst=/v";
    agent.must(&words(&format!("service create -d --name browser --mount {mount} busybox")));
    let tasks = || docker.must(&words("service ps --no-trunc browser"));
    until("the error names Shoal's path", tasks, |shown| shown.contains("Shoal keeps volumes in"));
}

fn check_swarm(agent: &Agent, docker: &DockerCli) {
    let must = |line: &str| docker.must(&words(line));
    assert_eq!(docker.request("POST", "/swarm/init", "{}").0, 503);
    let (old, new) =
        (must("swarm join-token -q worker"), must("swarm join-token -q --rotate worker"));
    assert_ne!(old, new);
    assert_eq!(new, agent.must(&words("cluster join-token -q worker")));
    let locked = must("swarm update --autolock --cert-expiry 48h");
    assert!(locked.contains(&agent.must(&words("cluster unlock-key -q"))), "{locked}");
    assert!(!locked.contains(&must("swarm unlock-key -q --rotate")));
    assert_eq!(must("info -f {{.Swarm.Cluster.Spec.CAConfig.NodeCertExpiry}}"), "48h0m0s\n");
}
