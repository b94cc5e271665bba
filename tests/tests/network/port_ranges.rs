//! Published port ranges.

use shoal_tests::connectivity::get;
use shoal_tests::{TestCluster, serial_guard, skip, until};

const PROJECT: &str = r#"
services:
  media:
    image: busybox
    stop_grace_period: 0s
    command: sh -c 'httpd -h /etc -p 10005 && exec httpd -f -h /etc -p 10500'
    hostname: media
    ports:
      - 10000-20000:10000-20000/udp
      - 10000-11000:10000-11000
      - 21000-22000:10000-11000
      - 23000-24000:10500
      - 25000-25009:10000-10009
"#;

/// Perl scripts: a UDP server on port 15000, and a client that prints the reply of an address.
const UDP_SERVER: &str = "$s = IO::Socket::INET->new(Proto => 'udp', LocalPort => 15000); \
                          $s->send('pong') while $s->recv($data, 9)";
const UDP_CLIENT: &str = "$s = IO::Socket::INET->new(Proto => 'udp', PeerAddr => $ARGV[0]); \
                          alarm 2; $s->send('ping'); $s->recv($data, 9); print $data";

#[test]
fn range_is_forwarded_listed_and_reserved_as_a_whole() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 1);
    let agent = &cluster.managers[0];
    std::fs::write(agent.dir().join("hostname"), "host\n").unwrap();
    let root = agent.dir().display().to_string();
    let _server = agent.host.start("busybox", &["httpd", "-f", "-p", "21100", "-h", &root]);
    let is = |name: &'static str| {
        move |body: &Option<String>| body.as_deref().map(str::trim) == Some(name)
    };
    let client = cluster.switch.host(9);
    let of_host = || get(&client, &format!("http://{}:21100/hostname", agent.host.address()));
    until("the host's server is up", of_host, is("host"));

    agent.must(&["stack", "deploy", "-d", "-f", &agent.file("app.yml", PROJECT), "app"]);
    for host in cluster.agents().into_iter().map(|node| &node.host) {
        for port in [10_500, 21_005, 21_500, 24_000, 25_005] {
            let url = format!("http://{}:{port}/hostname", host.address());
            until(&format!("{url} responds"), || get(&client, &url), is("media"));
            until(&format!("{url} responds on the node"), || get(host, &url), is("media"));
        }
        until(
            "a small range is on loopback",
            || host.get_from_loopback(25_005, "/hostname"),
            is("media"),
        );
        let rules = host.run("nft", &["list", "ruleset"]);
        assert!(!rules.contains("15000"), "the rules list individual ports");
    }
    until("the host's server keeps its port", of_host, is("host"));

    let inspect = ["container", "inspect", "--format", "{{.State.Pid}}", "app_media.1"];
    let mut outputs = cluster.agents().into_iter().map(|node| node.ctl(&inspect));
    let pid = outputs.find(|output| output.code == 0).unwrap().stdout;
    let server = ["-t", pid.trim(), "-n", "perl", "-MIO::Socket::INET", "-e", UDP_SERVER];
    let _udp_server = agent.host.start("nsenter", &server);
    for node in cluster.agents() {
        let address = format!("{}:15000", node.host.address());
        let reply = || client.run("perl", &["-MIO::Socket::INET", "-e", UDP_CLIENT, &address]);
        until(&format!("{address}/udp responds"), reply, |reply| reply == "pong");
    }

    let listed = agent.must(&["service", "ls"]);
    assert!(listed.contains("*:10000-20000->10000-20000/udp"), "{listed}");
    for (ports, conflict) in [("15000:1/udp", "15000/udp"), ("9990-10010:1-21", "10000/tcp")] {
        for command in [&["service", "create", "--name", "other"][..], &["run", "--rm"]] {
            let refused = agent.ctl(&[command, &["-p", ports, "busybox", "true"]].concat());
            let message = format!("port {conflict} is already published by service app_media");
            assert!(refused.stderr.contains(&message), "{refused:#?}");
        }
    }
}
