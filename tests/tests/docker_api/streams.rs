//! Attach, exec, wait, logs, archives, events and misbehaving clients.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use serde_json::Value;
use shoal_tests::{Agent, DockerCli, serial_guard, skip, until};

/// Sends the raw bytes of a request.
fn send(agent: &Agent, request: &str) -> UnixStream {
    let mut stream = UnixStream::connect(agent.docker_socket()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

fn read_until(stream: &mut UnixStream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap_or_else(|error| panic!("{error} after {text:?}"));
        text.push(byte[0].into());
    }
    text
}

/// Sends a request and reads the response headers, which must have `status`.
fn open(agent: &Agent, request: &str, status: u16) -> UnixStream {
    let mut stream = send(agent, request);
    let head = read_until(&mut stream, "\r\n\r\n");
    assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {head}");
    stream
}

fn json(docker: &DockerCli, method: &str, path: &str, body: &str) -> Value {
    let (status, body) = docker.request(method, path, body);
    assert!(status < 300, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

fn assert_prints(docker: &DockerCli, script: &str, expected: &str) {
    let output = docker.shell(script);
    assert_eq!((output.code, output.stdout.as_str()), (0, expected), "{script}: {output:#?}");
}

#[test]
fn streams_behave_as_in_docker() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let docker = agent.docker();
    docker.must(&["run", "-d", "--init", "--name", "box", "busybox", "sleep", "1000"]);
    run_relays_stdio(&docker);
    attach_and_wait_precede_start(&agent, &docker);
    exec_outlives_its_client(&agent, &docker);
    copies_into_created_container(&agent, &docker);
    reports_usage(&docker);
    rejects_bad_requests(&agent, &docker);
    events_have_dockers_order(&agent, &docker);
}

fn run_relays_stdio(docker: &DockerCli) {
    let run =
        docker.shell("seq 99999 | docker run --rm -i busybox sh -c 'wc -l; echo e >&2; exit 3'");
    assert_eq!((run.code, &*run.stdout, &*run.stderr), (3, "99999\n", "e\n"));
    assert_eq!(docker.run(&["run", "--rm", "busybox", "missing"]).code, 127);
    assert_prints(docker, "docker ps -a --format '{{.Names}}'", "box\n");
    assert_prints(docker, "seq 99999 | docker exec -i box wc -l", "99999\n");
}

fn attach_and_wait_precede_start(agent: &Agent, docker: &DockerCli) {
    docker.must(&["create", "-i", "--name", "cat", "busybox", "sh", "-c", "cat; exit 4"]);
    // There is no Upgrade header, and the input follows the request in the same write.
    let attach = "POST /containers/cat/attach?stream=1&stdin=1&stdout=1 HTTP/1.1\r\n\r\nhi";
    let attached = open(agent, attach, 200);
    attached.shutdown(Shutdown::Write).unwrap();
    let mut wait =
        open(agent, "POST /containers/cat/wait?condition=next-exit HTTP/1.1\r\n\r\n", 200);
    docker.must(&["start", "cat"]);
    assert_eq!(std::io::read_to_string(attached).unwrap(), "\x01\0\0\0\0\0\0\x02hi");
    read_until(&mut wait, r#"{"StatusCode":4}"#);
    assert_eq!(docker.must(&["logs", "cat"]), "hi");
}

fn exec_outlives_its_client(agent: &Agent, docker: &DockerCli) {
    let config = r#"{"AttachStdin":true,"AttachStdout":true,"Tty":true,
        "Cmd":["sh","-c","stty size; until [ -e /go ]; do sleep 0.1; done; exit 5"]}"#;
    let created = json(docker, "POST", "/containers/box/exec", config);
    let exec = format!("/exec/{}", created["Id"].as_str().unwrap());
    assert_eq!(docker.request("POST", &format!("{exec}/resize?h=11&w=22"), "").0, 200);
    let start =
        format!("POST {exec}/start HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n");
    let output = read_until(&mut open(agent, &start, 101), "11 22");
    assert!(output.starts_with('\x01'), "framing follows the start request: {output:?}");
    open(agent, &start, 409);
    docker.must(&["exec", "-d", "box", "touch", "/go"]);
    let inspect = || json(docker, "GET", &format!("{exec}/json"), "");
    until("the exec exits", inspect, |found| found["ExitCode"] == 5);
}

fn copies_into_created_container(agent: &Agent, docker: &DockerCli) {
    let script = format!(
        "cd {}; mkdir site; echo text >site/page; ln -s page site/link
        id=$(docker create -u 7:8 busybox stat -c %u:%g /site/page)
        docker cp -a site $id:/; docker start -a $id
        docker cp -L $id:/site/link back; cat back
        docker cp $id:/site/. contents; test -f contents/page
        docker cp $id:/ rootfs; test -f rootfs/site/page
        docker diff $id | grep page; docker export $id | tar t | grep site/page",
        agent.dir().display()
    );
    assert_prints(docker, &script, "7:8\ntext\nA /site/page\nsite/page\n");
    // A truncated upload must not leave a copy helper with a temporary file behind.
    let tar = docker.shell(&format!("tar c -C {} back | head -c 514", agent.dir().display()));
    let head = "PUT /containers/box/archive?path=/ HTTP/1.1\r\nContent-Length: 9999\r\n\r\n";
    let upload = send(agent, &format!("{head}{}", tar.stdout));
    let files = || docker.must(&["exec", "box", "ls", "-a", "/"]);
    until("the copy starts", files, |files| files.contains(".shoal-copying"));
    drop(upload);
    until("the copy is aborted", files, |files| !files.contains(".shoal-copying"));
}

fn reports_usage(docker: &DockerCli) {
    let stats = json(docker, "GET", "/containers/box/stats?stream=0&one-shot=1", "");
    assert!(stats["cpu_stats"]["system_cpu_usage"].as_u64() > Some(0), "{stats}");
    assert!(docker.must(&["top", "box"]).contains("sleep 1000"));
    assert!(docker.must(&["system", "df", "-v"]).contains("busybox"));
    assert_prints(docker, "docker info -f '{{.ContainersRunning}} {{.Containers}}'", "1 3\n");
    assert_prints(docker, "docker version -f '{{.Server.APIVersion}}'", "1.51\n");
}

fn rejects_bad_requests(agent: &Agent, docker: &DockerCli) {
    for (method, path, body, status, phrase) in [
        ("GET", "/v1.52/info", "", 400, "too new"),
        ("GET", "/containers/none/top", "", 404, "No such container: none"),
        ("GET", "/containers/box/archive?path=/none", "", 404, "Could not find the file"),
        ("POST", "/containers/box/exec", "{", 400, "invalid JSON"),
        ("POST", "/containers/cat/exec", r#"{"cmd":"id"}"#, 409, "is not running"),
        ("POST", "/session", "", 400, "Upgrade: h2c"),
    ] {
        let response = docker.request(method, path, body);
        assert!(response.0 == status && response.1.contains(phrase), "{path}: {response:?}");
    }
    let head = "POST /containers/create HTTP/1.1\r\nContent-Length: 99999999999\r\n\r\n";
    let mut endless = send(agent, head);
    // The server discards the body for a while, and then closes the connection.
    let chunk = vec![b' '; 16 << 20];
    until("the upload fails", || (&endless).write_all(&chunk).err(), Option::is_some);
    read_until(&mut endless, "HTTP/1.1 413");
}

fn events_have_dockers_order(agent: &Agent, docker: &DockerCli) {
    let request = "GET /events?filters=%7B%22container%22:[%22box%22]%7D HTTP/1.1\r\n\r\n";
    let mut events = open(agent, request, 200);
    docker.must(&["restart", "-t", "0", "box"]);
    docker.must(&["stop", "-t", "0", "box"]);
    docker.must(&["rm", "box"]);
    let text = read_until(&mut events, r#""Action":"destroy""#);
    let actions = text.split(r#""Action":""#).skip(1).filter_map(|rest| rest.split('"').next());
    let actions: Vec<&str> = actions.filter(|action| *action != "exec_die").collect();
    assert_eq!(actions.join(" "), "kill die stop start restart kill die stop destroy");

    let mut events = open(agent, "GET /events HTTP/1.1\r\n\r\n", 200);
    agent.must(&["service", "create", "-d", "--name", "web", "--init", "busybox", "sleep", "1000"]);
    read_until(&mut events, r#""Type":"container","Action":"start""#);
    assert!(read_until(&mut events, "\n").contains(r#""com.docker.swarm.service.name":"web""#));
}
