//! Images, registries and commits through the Docker CLI.

use std::fs;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde_json::{Value, json};
use shoal_tests::{Agent, DockerCli, Registry, serial_guard, skip, until};

#[test]
fn cli_manages_images() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    check_images(&agent, &agent.docker());
    truncated_uploads_store_nothing(&agent);
}

/// Runs the image commands of `docker` against an agent that has the busybox image.
pub(crate) fn check_images(agent: &Agent, docker: &DockerCli) {
    docker.must(&["run", "--name", "source", "busybox", "touch", "/new"]);
    let id = docker.must(&["commit", "-m", "note", "-c", "LABEL a=b", "source", "team/json:1"]);
    assert_eq!(docker.must(&["images", "-q", "--no-trunc", "-f", "label=a=b"]), id);
    assert_eq!(docker.must(&["images", "-q", "--no-trunc", "team/*"]), id);
    assert_eq!(docker.must(&["inspect", "-f", "{{.Id}}", "team/json:1"]), id);
    assert!(
        docker.must(&["history", "--format", "{{.Comment}}", "team/json:1"]).starts_with("note\n")
    );
    docker.must_fail(&["rmi", "busybox"], "conflict");
    docker.must_fail(&["tag", "missing", "other"], "No such image: missing:latest");
    docker.must_fail(&["search", "busybox"], "does not support");

    let archive = agent.file("saved.tar", "");
    docker.must_fail(&["save", "-o", &archive, "missing"], "No such image");
    docker.must(&["save", "-o", &archive, "team/json:1"]);
    assert!(docker.must(&["image", "prune", "-af", "--filter", "label=a"]).contains(&id));
    assert_eq!(docker.must(&["load", "-i", &archive]), "Loaded image: team/json:1\n");
    docker.must(&["export", "-o", &archive, "source"]);
    docker.must(&["import", "-c", "CMD ls /new", &archive, "flat"]);
    assert_eq!(docker.must(&["run", "--rm", "flat"]), "/new\n");
    check_registry(agent, docker);
}

fn check_registry(agent: &Agent, docker: &DockerCli) {
    let mut registry = Registry::new();
    registry.serve_with_auth(&agent.host);
    let (address, repository) = (registry.address(), format!("{}/app", registry.address()));
    let name = format!("{repository}:1");
    docker.must(&["tag", "team/json:1", &name]);
    docker.must_fail(&["push", &name], "denies access");
    docker.must_fail(&["pull", &name], "pull access denied");
    docker.must_fail(&["login", "-u", "ann", "-p", "wrong", address], "unauthorized");
    docker.must(&["login", "-u", "ann", "-p", "pass", address]);
    assert!(docker.must(&["push", "--all-tags", &repository]).contains("1: digest: sha256:"));
    docker.must(&["rmi", &name, "team/json:1"]);
    assert!(docker.must(&["pull", &name]).contains("Status: Downloaded newer image"));
    assert!(docker.must(&["pull", &name]).contains("Status: Image is up to date"));
    docker.must_fail(&["pull", &format!("{repository}:2")], "manifest unknown");
    let built = docker.shell(&format!("echo 'FROM {name}' | docker build --pull -"));
    assert_eq!(built.code, 0, "a build should get the client's credentials: {built:#?}");

    agent.must(&["login", "--cluster", "-u", "ann", "-p", "pass", address]);
    let remote = || docker.request("GET", &format!("/distribution/{name}/json"), "");
    until("the node has the cluster's credentials", remote, |(status, _)| *status == 200);
    let remote: Value = serde_json::from_str(&remote().1).unwrap();
    let pinned = format!("{repository}@{}", remote["Descriptor"]["digest"].as_str().unwrap());
    assert_eq!(docker.json(&["image", "inspect", &name])[0]["RepoDigests"], json!([pinned]));
    assert_eq!(remote["Platforms"][0]["os"], "linux");
}

/// Sends archives that end at an entry boundary, where they look complete.
fn truncated_uploads_store_nothing(agent: &Agent) {
    let before = agent.must(&["images", "-q"]);
    let archive = super::builds::archive(&[("Dockerfile", "FROM busybox\nLABEL cut=1\n")]);
    for path in ["/images/create?fromSrc=-", "/images/load", "/build"] {
        let mut socket = UnixStream::connect(agent.docker_socket()).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        write!(socket, "POST {path} HTTP/1.1\r\nHost: a\r\nContent-Length: 9999\r\n\r\n").unwrap();
        socket.write_all(&archive[..1024]).unwrap();
        socket.shutdown(Shutdown::Write).unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        assert!(!response.contains("200 OK"), "{path}: {response}");
    }
    let staged = || fs::read_dir(agent.dir().join("data/images/tmp")).unwrap().count();
    until("the partial uploads are removed", staged, |count| *count == 0);
    assert_eq!(agent.must(&["images", "-q"]), before);
}
