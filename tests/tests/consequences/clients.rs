//! The Docker API and the dashboard's gateway get the leader's refusals and warnings.

use prost::Message as _;
use shoal_proto::v1::RemoveServiceRequest;
use shoal_tests::{Agent, DockerCli, Output, TestCluster, serial_guard, skip, until};

use crate::dashboard::sessions::Browser;

const SSO: &str = "services:
  auth: {image: busybox, command: sleep 600, init: true}
";
const WIKI: &str = "services:
  web:
    image: busybox
    command: httpd -f
    init: true
    x-shoal-ingress: [{host: wiki.lan, port: 80, forward_auth: {url: 'http://auth.sso:4180'}}]
";

fn deploy(manager: &Agent, stack: &str, text: &str) {
    let file = manager.file(&format!("{stack}.yml"), text);
    manager.must(&["stack", "deploy", "-f", &file, stack]);
}

/// Runs `docker`, and retries it as clients do after a version conflict.
fn update(docker: &DockerCli, line: &str) -> Output {
    let args: Vec<&str> = line.split(' ').collect();
    until(line, || docker.run(&args), |last| !last.stderr.contains("out of sequence"))
}

fn check_docker_api(docker: &DockerCli) {
    let (status, body) = docker.request("DELETE", "/services/sso_auth?force=1", "");
    assert_eq!(status, 409, "{body}");
    assert!(body.contains("ctl service rm") && body.contains("--accept auth-outage"), "{body}");

    for line in ["service scale -d sso_auth=0", "service update -d --force --replicas 0 sso_auth"] {
        let refused = update(docker, line);
        assert_ne!(refused.code, 0, "{refused:?}");
        assert!(refused.stderr.contains("--accept auth-outage"), "{refused:?}");
    }

    let published = update(docker, "service update -d --publish-add 8080:80 wiki_web");
    assert_ne!(published.code, 0, "{published:?}");
    assert!(published.stderr.contains("--accept bypassed-route"), "{published:?}");
}

#[test]
fn only_specific_consent_lets_a_client_stop_an_auth_service() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let client = cluster.switch.host(9);
    let manager = &cluster.managers[0];
    manager.import_busybox();
    deploy(manager, "sso", SSO);
    deploy(manager, "wiki", WIKI);

    check_docker_api(&manager.docker());
    assert_eq!(manager.running("sso").len(), 1);

    let token = manager.create_token("ann", &["--role", "admin"]);
    let browser = Browser::log_in(&client, manager, &token).unwrap();
    let request = RemoveServiceRequest { service: "sso_auth".to_owned() }.encode_to_vec();
    let remove_accepting = |kinds: &str| {
        let mut curl = browser.grpc(manager, "Control/RemoveService", &request);
        Output::of(curl.args(["-H", &format!("shoal-accept: {kinds}")])).stdout
    };

    let refused = remove_accepting("other-data");
    assert!(refused.contains("grpc-status: 9"), "{refused}");
    assert!(refused.contains("grpc-status-details-bin"), "{refused}");
    assert_eq!(manager.running("sso").len(), 1);

    let removed = remove_accepting("auth-outage");
    assert!(removed.contains("grpc-status:0") && removed.contains("wiki.lan"), "{removed}");
}
