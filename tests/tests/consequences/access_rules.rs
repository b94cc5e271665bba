//! A protected site stays closed to an outside client until a user opens it.

use shoal_tests::{Output, TestCluster, serial_guard, skip, until};

#[test]
fn neither_a_port_nor_an_older_file_opens_a_protected_site() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let (outside, manager) = (cluster.switch.host(50), &cluster.managers[0]);
    manager.import_busybox();

    let deploy = |code: i32, port: &str, rule: &str, flags: &[&str]| {
        let text = format!(
            "services: {{web: {{image: busybox, command: httpd -f -h /etc, stop_grace_period: 0s, \
             ports: ['{port}'], x-shoal-ingress: [{{host: t.test, tls: none, port: 80{rule}}}]}}}}"
        );
        let file = manager.file("t.yml", &text);
        let args = [&["stack", "deploy", "--monitor", "0s", "-f", &file, "t"], flags].concat();
        let output = manager.expect_exit(code, &args);
        output.stdout + &output.stderr
    };
    let expect = |route: &str, port: &str| {
        let status = |port: u16| {
            let url = format!("http://{}:{port}/hosts", manager.host.address());
            let mut curl = outside.command("curl");
            curl.args(["-s", "-m", "3", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}"]);
            Output::of(curl.args(["-H", "Host: t.test", &url])).stdout
        };
        until("the site responds", || [status(80), status(8080)], |found| *found == [route, port]);
    };
    let rule = ", allow: [203.0.113.7]";

    deploy(0, "8080:80", "", &[]);
    expect("200", "200");
    assert!(deploy(0, "8080:80", rule, &[]).contains("only on 127.0.0.1"));
    expect("403", "000");
    until("loopback is served", || manager.host.get_from_loopback(8080, "/hosts"), Option::is_some);

    assert!(deploy(1, "8080:80", "", &["--yes"]).contains("--accept public-route"));
    expect("403", "000");

    deploy(0, "0.0.0.0:8080:80", rule, &[]);
    expect("403", "200");
    deploy(0, "8080:80", rule, &[]);
    expect("403", "000");

    deploy(0, "8080:80", rule, &["--accept", "bypassed-route"]);
    deploy(0, "8080:80", rule, &[]);
    expect("403", "200");
    deploy(0, "8080:80", "", &["--accept", "public-route"]);
    expect("200", "200");
}
