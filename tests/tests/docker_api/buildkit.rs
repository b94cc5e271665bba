//! Builds through BuildKit's API. The acceptance tests use buildx itself.

use std::process::Command;

use shoal_tests::{Agent, Output, serial_guard, skip};

use super::builds::disconnect_cancels_the_build;

const SCRIPT: &str = r#"
printf 'FROM busybox\nCOPY f /\nRUN cat /f\nCMD ["cat", "/f"]\n' >Dockerfile
echo one >f; docker build -t app . 2>&1 | grep '^#[0-9]* [0-9.]* one'
echo two >f; id=$(docker build -q -t app .)
test "$(docker run --rm "$id")" = two
tar -c . | docker build - 2>&1 | grep CACHED
mkdir real; echo a >real/a; echo b >real/b; ln -s real dir
printf 'FROM busybox\nRUN --mount=source=link,target=/m --mount=source=dir,target=/d cat /m /d/a' >links
ln -s dir/b link; docker build -f links . 2>&1 | grep '^#[0-9]* [0-9.]* b$'
echo 'FORM x' | docker build - 2>&1 | grep Dockerfile:1
docker build --build-arg BUILDKIT_SYNTAX=other . 2>&1 | grep 'buildx create'
"#;

#[test]
fn cli_builds_with_buildkit_by_default() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let (docker, dir) = (agent.docker(), tempfile::tempdir().unwrap());
    let output = docker.shell(&format!("set -x; cd {}{SCRIPT}", dir.path().display()));
    assert_eq!(output.code, 0, "{}", output.stderr);
    disconnect_cancels_the_build(&agent, &docker);

    let mut curl = Command::new("curl");
    curl.args(["-si", "--http2-prior-knowledge", "-XPOST", "--unix-socket"]);
    curl.arg(agent.docker_socket()).arg("http://localhost/moby.buildkit.v1.Control/Info");
    let info = Output::of(&mut curl);
    assert!(info.stdout.contains("shoal"), "the socket should serve HTTP/2: {info:#?}");
}
