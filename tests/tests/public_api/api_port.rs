//! The API port's certificates, protocols and limits.

use std::fs;

use shoal_rpc::auth::BearerToken;
use shoal_tests::{API_FLAGS, Agent, Host, Output, binary, serial_guard, skip};

/// Floods the port with connections, and then requires that most were closed and that the command
/// in its arguments works.
const FLOOD: &str = "
import select, socket, ssl, subprocess, sys, time
tls = ssl._create_unverified_context()
connect = lambda: socket.create_connection(('127.0.0.1', 2378))
flood = [tls.wrap_socket(connect()) for _ in range(300)] + [connect() for _ in range(300)]
closed = select.poll()
for connection in flood:
    closed.register(connection, select.POLLRDHUP)
deadline = time.time() + 60
while len(closed.poll(0)) < 600 - 2 * 256:
    assert time.time() < deadline
    time.sleep(0.05)
subprocess.run(sys.argv[1:], check=True)
";

/// Calls `ListNodes` over gRPC-Web with curl, and returns the response with its headers.
fn list_nodes(agent: &Agent, ca: &str, token: &str, version: &str, body: &[u8]) -> String {
    let request = agent.file("request", "");
    fs::write(&request, body).unwrap();
    let mut curl = agent.host.command("curl");
    curl.args(["-sSi", version, "--cacert", ca, "--resolve", "api.test:2378:127.0.0.1"])
        .args(["--noproxy", "*", "-H", "content-type: application/grpc-web+proto"])
        .args(["-H", &format!("authorization: Bearer {token}")])
        .args(["--data-binary", &format!("@{request}")])
        .arg("https://api.test:2378/shoal.v1.Control/ListNodes");
    let output = Output::of(&mut curl);
    output.stdout + &output.stderr
}

fn assert_served(agent: &Agent, ca: &str, token: &str) {
    for version in ["--http1.1", "--http2"] {
        let response = list_nodes(agent, ca, token, version, &[0; 5]);
        assert!(response.contains("grpc-status:0"), "{response}");
    }
    let output = agent.ctl_with_token(token, &["node", "ls"]);
    assert_eq!(output.code, 0, "{output:#?}");
}

#[test]
fn serves_tokens_across_ca_rotation_and_limits_bad_clients() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::on(Host::new(), &[API_FLAGS, &["--api-name", "api.test"]].concat());
    agent.restart();
    let token = agent.create_token("old", &["--role", "viewer"]);
    assert_served(&agent, &agent.ca_file(), &token);
    agent.must(&["cluster", "ca", "rotate"]);
    let ca = agent.ca_file();
    assert_served(&agent, &ca, &token);
    assert_served(&agent, &ca, &agent.create_token("new", &["--role", "viewer"]));

    let foreign = token.replace(token.parse::<BearerToken>().unwrap().ca_digest(), &"0".repeat(64));
    assert!(agent.ctl_with_token(&foreign, &["node", "ls"]).stderr.contains("token was not sent"));
    // Each empty constraint takes 24 bytes when it is decoded.
    let many_fields =
        [&[0][..], &3_000_000_u32.to_be_bytes(), &[0x0a, 0].repeat(1_500_000)].concat();
    for (token, body, expected) in [
        ("", &[0; 5][..], "grpc-status: 16"),
        (&token, &[0, 0x7f, 0, 0, 0], "exceeds"),
        (&token, &many_fields, "grpc-status: 11"),
    ] {
        let response = list_nodes(&agent, &ca, token, "--http1.1", body);
        assert!(response.contains(expected), "{response}");
    }

    let mut flood = agent.host.command("python3");
    flood.args(["-c", FLOOD]).arg(binary("ctl")).args(["-H", &agent.api_url(), "node", "ls"]);
    let output = Output::of(flood.env("SHOAL_TOKEN", &token));
    assert_eq!(output.code, 0, "{output:#?}");
}

#[test]
fn reloads_the_operators_certificate() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let mut agent = Agent::prepare();
    agent.allow_error("cannot load a TLS certificate");
    let [cert, key] = ["api.crt", "api.key"].map(|name| agent.file(name, ""));
    let renew = || {
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=api \
                       -addext subjectAltName=DNS:api.test";
        let mut openssl = std::process::Command::new("openssl");
        openssl.args(request.split(' ')).args(["-out", &cert, "-keyout", &key]);
        assert_eq!(Output::of(&mut openssl).code, 0);
    };
    agent.set_flags(&[API_FLAGS, &["--api-cert", &cert, "--api-key", &key]].concat());
    renew();
    agent.restart();
    let token = agent.create_token("ann", &["--role", "viewer"]);
    assert_served(&agent, &cert, &token);
    renew();
    assert_served(&agent, &cert, &token);
    fs::write(&key, "half written").unwrap();
    assert_served(&agent, &cert, &token);
}
