//! The remote log drivers, against a real rsyslog and against collectors that are down or stalled.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use serde_json::Value;
use shoal_tests::{Agent, Host, HttpReceiver, Rsyslog, serial_guard, skip, until};

const READ_TIMEOUT: Option<Duration> = Some(Duration::from_secs(60));

/// Runs `script` in a container with the given flags and log options, separated by spaces.
fn run(agent: &Agent, flags: &str, options: &str, script: &str) -> String {
    let mut args = vec!["run"];
    args.extend(flags.split(' '));
    args.extend(options.split_whitespace().flat_map(|option| ["--log-opt", option]));
    agent.must(&[&args[..], &["busybox", "sh", "-c", script]].concat())
}

/// Waits for the line `last`, and returns all numbers that were logged with `tag`.
fn numbers(rsyslog: &Rsyslog, tag: &str, last: usize) -> Vec<usize> {
    let end = format!(" {last}\n");
    until(&format!("{tag} logs {last}"), || rsyslog.messages(tag).contains(&end), |seen| *seen);
    let messages = rsyslog.messages(tag);
    messages.lines().filter_map(|line| line.strip_prefix("daemon.info ")?.parse().ok()).collect()
}

fn accept(listener: &TcpListener) -> BufReader<TcpStream> {
    listener.set_nonblocking(true).unwrap();
    let (stream, _) = until("the agent connects", || listener.accept(), Result::is_ok).unwrap();
    stream.set_read_timeout(READ_TIMEOUT).unwrap();
    BufReader::new(stream)
}

#[test]
fn rsyslog_receives_every_line_across_outages_restarts_and_removals() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let flags = ["--log-driver", "syslog", "--log-opt", Rsyslog::TCP, "--log-opt", "tag={{.Name}}"];
    let mut agent = Agent::on(Host::new(), &flags);
    agent.restart();
    agent.import_busybox();
    assert_eq!(agent.must(&["info", "-f", "{{.LoggingDriver}}"]), "syslog\n");

    // The collector is not running yet.
    run(&agent, "--rm --name removed", "", "seq 100");
    run(&agent, "--name rotated", "max-size=10k max-file=2", "seq 5000");
    agent.kill("-9");
    agent.restart();
    let rsyslog = Rsyslog::start(&agent.host);
    assert_eq!(numbers(&rsyslog, "removed", 100), Vec::from_iter(1..=100));
    let dropped = format!("up_to={} ", numbers(&rsyslog, "rotated", 5000)[0] - 1);
    until("rotated lines are counted", || agent.log(), |log| log.contains(&dropped));
    let logs = || std::fs::read_dir(agent.dir().join("data/logs")).unwrap().count();
    until("the removed container's log is deleted", logs, |logs| *logs == 1);

    let script = "i=0; until [ -e /stop ]; do seq $((i+1)) $((i+=10)); usleep 10000; done";
    run(&agent, "-d --name counter", "max-size=100k max-file=100", script);
    for signal in ["-TERM", "-9"] {
        let before = rsyslog.bytes("counter");
        until("lines arrive", || rsyslog.bytes("counter"), |bytes| *bytes > before + 10_000);
        agent.kill(signal);
        agent.restart();
    }
    agent.must(&["cp", &agent.file("stop", ""), "counter:/stop"]);
    agent.must(&["wait", "counter"]);
    let total = agent.must(&["logs", "counter"]).lines().count();
    let received = || BTreeSet::from_iter(numbers(&rsyslog, "counter", total)).len();
    until("every line arrives", received, |received| *received == total);
    assert!(numbers(&rsyslog, "rotated", 5000).is_sorted(), "a delivered log was sent again");

    let file = "services:
  app:
    image: busybox
    command: sh -c 'echo hi >&2; sleep 1000'
    logging:
      driver: syslog
      options:
        syslog-address: udp://127.0.0.1:5514
        syslog-facility: local0
        syslog-format: rfc5424
        tag: '{{index .ContainerLabels \"com.docker.swarm.service.name\"}}'
";
    agent.must(&["stack", "deploy", "-f", &agent.file("udp.yml", file), "udp", "--monitor", "0s"]);
    let messages = || rsyslog.messages("udp_app");
    until("the service's line arrives", messages, |text| text.starts_with("local0.err hi\n"));
}

#[test]
fn gelf_fluentd_and_loki_deliver_while_another_collector_stalls() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let refused = agent.expect_exit(125, &["run", "--log-driver", "gelf", "busybox", "true"]);
    assert!(refused.stderr.contains("needs the option gelf-address"), "{refused:?}");
    let warned = agent.expect_exit(0, &["create", "--log-opt", "mode=blocking", "busybox"]);
    assert!(warned.stderr.contains("log option mode has no effect"), "{warned:?}");

    let _stalled = agent.host.listen(5514);
    let flood = "yes $(seq 1000) | head -c 8000000";
    run(&agent, "-d --name flood --log-driver syslog", Rsyslog::TCP, flood);
    assert_eq!(agent.must(&["wait", "flood"]), "0\n");
    agent.must(&["rm", "flood"]);

    gelf(&agent);
    fluentd(&agent);
    loki(&agent);
}

fn gelf(agent: &Agent) {
    let listener = agent.host.listen(12201);
    let options = "gelf-address=tcp://127.0.0.1 labels=team";
    run(agent, "--name g -l team=a --log-driver gelf", options, "echo hi");
    let message = accept(&listener).split(0).next().unwrap().unwrap();
    let message: Value = serde_json::from_slice(&message).unwrap();
    let fields = ["short_message", "_container_name", "_team"].map(|name| &message[name]);
    assert_eq!(fields, ["hi", "g", "a"]);

    let socket = agent.host.block_on(async || UdpSocket::bind("127.0.0.1:12201").unwrap());
    socket.set_read_timeout(READ_TIMEOUT).unwrap();
    let options = "gelf-address=udp://127.0.0.1 gelf-compression-type=none";
    let line = run(agent, "--log-driver gelf", options, "echo $(seq 500)");
    let (mut message, mut chunk) = (Vec::new(), [0; 1500]);
    for index in 0..2 {
        let length = socket.recv(&mut chunk).unwrap();
        assert_eq!([chunk[0], chunk[1], chunk[10], chunk[11]], [0x1e, 0x0f, index, 2]);
        message.extend_from_slice(&chunk[12..length]);
    }
    assert_eq!(serde_json::from_slice::<Value>(&message).unwrap()["short_message"], line.trim());
}

fn fluentd(agent: &Agent) {
    let listener = agent.host.listen(24224);
    run(agent, "--log-driver fluentd", "tag=app fluentd-request-ack=true", "echo hi");
    let receive = || {
        let (mut stream, mut message, mut chunk) = (accept(&listener), Vec::new(), [0; 25]);
        while !message.ends_with(b"\xa3log\xa2hi\x81\xa5chunk") {
            assert_ne!(stream.read_until(b'k', &mut message).unwrap(), 0, "{message:?}");
        }
        assert!(message.starts_with(b"\x93\xa3app\x91\x92"), "{message:?}");
        stream.read_exact(&mut chunk).unwrap();
        (stream.into_inner(), chunk)
    };
    // A line that is not acknowledged is sent again.
    drop(receive());
    let (mut stream, chunk) = receive();
    stream.write_all(&[&b"\x81\xa3ack"[..], &chunk].concat()).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0, "the agent disconnects after the last line");
}

fn loki(agent: &Agent) {
    let options = "loki-url=http://me:secret@127.0.0.1:3100/push loki-tenant-id=shop";
    run(agent, "--name l --log-driver loki", options, "yes | head -n 2");
    let loki = HttpReceiver::default();
    loki.listen(&agent.host, 3100);
    let push = &until("Loki gets a push", || loki.requests("/push"), |all| !all.is_empty())[0];
    assert!(push.head.contains("Basic bWU6c2VjcmV0") && push.head.contains("orgid: shop"));
    let stream = &push.json()["streams"][0];
    assert_eq!([&stream["stream"]["container_name"], &stream["values"][0][1]], ["l", "y"]);
    assert_ne!(stream["values"][0], stream["values"][1], "Loki would drop the duplicate");
    assert!(!agent.log().contains("me:secret"));

    run(
        agent,
        "-d --log-driver loki",
        "loki-url=http://127.0.0.1:3100/reject",
        "echo x; sleep 1000",
    );
    let id = agent.must(&["node", "ls", "-q"]);
    let node = || agent.must(&["node", "inspect", "--format", "api", id.trim()]);
    until("the node reports the loss", node, |node| node.contains("rejects lines"));
}
