//! Containers and volumes through the Docker CLI.

use serde_json::{Value, json};
use shoal_tests::{Agent, DockerCli, serial_guard, skip};

#[test]
fn cli_manages_containers_and_volumes() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let docker = agent.docker();
    check_containers(&agent, &docker);
    inspect_repeats_the_create_request(&docker);
    recreates_a_container_of_ctl(&agent, &docker);
    invalid_requests_create_nothing(&docker);
    services_keep_their_names_and_volumes(&agent, &docker);
    stack_and_compose_project_never_share_a_running_service(&agent, &docker);
}

/// Splits a command line that has no quoted arguments.
pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Runs the container and volume commands of `docker` against an agent that has the busybox image.
pub(crate) fn check_containers(agent: &Agent, docker: &DockerCli) {
    let must = |line: &str| docker.must(&words(line)).trim().to_owned();
    let id = must("run -d --name web -l tier=front -p 8080:80 -v data:/data busybox sleep 600");
    assert!(id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{id}");
    let hostname = agent.must(&["exec", &id, "hostname"]);
    for name in [hostname, agent.must(&["ps", "-q", "--no-trunc"])] {
        assert_eq!(must(&format!("inspect -f {{{{.Id}}}} {name}")), id);
    }
    let listed = must(&format!("ps -f id={id} -f label=tier -f name=^/web$ -f ancestor=busybox"));
    assert!(listed.contains(" Up ") && listed.contains("0.0.0.0:8080->80/tcp"), "{listed}");
    docker.must_fail(&words("create --name web busybox true"), &format!("by container \"{id}\""));
    assert_eq!(docker.request("POST", "/containers/web/start", "").0, 304);

    must("run --rm --volumes-from web busybox touch /data/shared");
    docker.must_fail(&words("run --rm --volumes-from web:ro busybox rm /data/shared"), "Read-only");
    docker.must_fail(&words("volume rm data"), "volume is in use");
    assert_eq!(docker.run(&words("run --rm busybox /missing")).code, 127);
    assert_eq!(docker.run(&words("run --rm busybox /etc/hosts")).code, 126);

    for line in ["update --pids-limit 33 web", "restart -t 0 web", "rename web app", "pause app"] {
        must(line);
    }
    assert_eq!(must("inspect -f {{.State.Status}},{{.HostConfig.PidsLimit}} app"), "paused,33");
    must("unpause app");
    assert_eq!(docker.request("DELETE", "/containers/app", "").0, 409);
    must("stop -t 0 app");
    assert_eq!(docker.request("POST", "/containers/app/stop", "").0, 304);
    assert!(must("container prune -f").contains(&id));
    docker.must_fail(&words("container inspect app"), "No such container: app");

    let generated = must("volume create --label a=b");
    assert_eq!((generated.len(), must("volume ls -q -f label=a")), (64, generated.clone()));
    must(&format!("volume rm -f data missing {generated}"));
}

fn create(docker: &DockerCli, request: &Value) -> Value {
    let (status, body) =
        docker.request("POST", "/containers/create?name=sent", &request.to_string());
    assert_eq!(status, 201, "{body}");
    let found = docker.json(&["inspect", "sent"])[0].take();
    docker.must(&["rm", "-v", "sent"]);
    found
}

fn inspect_repeats_the_create_request(docker: &DockerCli) {
    let host = json!({
        "Binds": ["/etc:/host:ro,z"],
        "Mounts": [{ "Type": "tmpfs", "Target": "/a", "TmpfsOptions": { "SizeBytes": 4096 } }],
        "Tmpfs": { "/b": "exec" },
        "PortBindings": { "80/tcp": [{ "HostIp": "127.0.0.1", "HostPort": "8000-8010" }] },
        "RestartPolicy": { "Name": "on-failure", "MaximumRetryCount": 2 },
        "ExtraHosts": ["db:192.0.2.1"],
        "Ulimits": [{ "Name": "nofile", "Soft": 10, "Hard": 20 }],
        "CapDrop": ["ALL"], "Memory": 67_108_864, "ReadonlyRootfs": true, "UTSMode": "private",
        "MaskedPaths": [], "ReadonlyPaths": [],
    });
    let first = create(docker, &json!({ "Image": "busybox", "Cmd": "true", "HostConfig": host }));
    for (key, value) in host.as_object().unwrap() {
        assert_eq!(first["HostConfig"][key], *value, "{key}");
    }
    let second = recreate(docker, &first);
    for key in ["Config", "HostConfig", "Mounts"] {
        assert_eq!(first[key], second[key], "{key}");
    }
}

/// Creates a container from an inspect response, as Watchtower and Portainer do.
fn recreate(docker: &DockerCli, found: &Value) -> Value {
    let mut request = found["Config"].clone();
    request["HostConfig"] = found["HostConfig"].clone();
    request["NetworkingConfig"]["EndpointsConfig"] = found["NetworkSettings"]["Networks"].clone();
    create(docker, &request)
}

fn recreates_a_container_of_ctl(agent: &Agent, docker: &DockerCli) {
    agent.must(&words("run -d --name native --tmpfs /scratch busybox sleep 600"));
    let first = docker.json(&["inspect", "native"])[0].take();
    let second = recreate(docker, &first);
    assert_eq!(first["Mounts"], second["Mounts"]);
    let mac = "/NetworkSettings/Networks/bridge/MacAddress";
    assert_ne!(first.pointer(mac), second.pointer(mac));
    docker.must(&["rm", "-f", "native"]);
}

fn invalid_requests_create_nothing(docker: &DockerCli) {
    for (expected, host) in [
        (501, json!({ "Runtime": "runsc" })),
        (501, json!({ "storageopt": { "size": "1G" } })),
        (501, json!({ "MaskedPaths": ["/proc/cpuinfo"] })),
        (501, json!({ "VolumeDriver": "rexray" })),
        (400, json!({ "Binds": ["relative/dir:/a"] })),
        (400, json!({ "Binds": ["a b:/a"] })),
        (400, json!({ "Mounts": [{ "Type": "volume", "Source": "../..", "Target": "/a" }] })),
        (400, json!({ "PortBindings": { "80/tcp": [{ "HostPort": "70000" }] } })),
        (400, json!({ "NetworkMode": "missing" })),
        (400, json!({ "VolumesFrom": ["missing"] })),
    ] {
        let request = json!({ "Image": "busybox", "Cmd": ["true"], "HostConfig": host });
        let (status, body) = docker.request("POST", "/containers/create", &request.to_string());
        assert_eq!(status, expected, "{host}: {body}");
    }
    assert_eq!(docker.must(&["ps", "-aq"]), "");
}

fn services_keep_their_names_and_volumes(agent: &Agent, docker: &DockerCli) {
    agent.must(&words("service create --name db --stop-grace-period 0s --mount src=rows,dst=/rows busybox sleep 600"));
    docker.must_fail(&["stop", "db"], "No such container: db");
    let id = docker.must(&words("ps -q --no-trunc -f is-task=true"));
    assert_eq!(agent.must(&["exec", id.trim(), "hostname"]).trim(), &id[..12]);
    agent.must(&["service", "scale", "db=0"]);
    docker.must(&["volume", "create", "unused"]);
    docker.must(&["volume", "prune", "-f"]);
    docker.must_fail(&["volume", "rm", "-f", "rows"], "volume is in use");
    assert_eq!(docker.must(&["volume", "ls", "-q"]), "rows\n");
}

fn stack_and_compose_project_never_share_a_running_service(agent: &Agent, docker: &DockerCli) {
    let yaml = "volumes: {data: {}}\nservices:\n  db: {image: busybox, command: sleep 600, \
                stop_grace_period: 0s, volumes: ['data:/data']}";
    let file = agent.file("compose.yml", yaml);
    let deploy = ["stack", "deploy", "-f", &file, "shop"];
    let options = "-v shop_data:/data -l com.docker.compose.project=shop \
                   -l com.docker.compose.service=db -l com.docker.compose.oneoff";
    agent.must(&deploy);
    docker.must(&words(&format!("run --rm {options}=True busybox true")));
    docker.must(&words(&format!("create --name shop_db_1 {options}=False busybox sleep 600")));
    docker.must_fail(&["start", "shop_db_1"], "ctl stack rm shop");

    agent.must(&["stack", "rm", "shop"]);
    docker.must(&["start", "shop_db_1"]);
    let refused = agent.expect_exit(1, &deploy).stderr;
    assert!(refused.contains("docker compose -p shop down"), "{refused}");
    docker.must(&["rm", "-f", "shop_db_1"]);
    agent.must(&deploy);
}
