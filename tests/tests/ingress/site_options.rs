//! Compression, rate limits and maintenance pages in the confined proxy.

use shoal_tests::{Agent, Output, skip};

use super::{deploy, try_deploy, until_contains};

const STACK: &str = "
services:
  web:
    image: busybox
    command: sh -c 'seq 50000 >/index.html && exec httpd -f -p 80 -h /'
    stop_grace_period: 0s
    x-shoal-ingress:
      - {host: shop.lan, port: 80, tls: none, compress: true}
      - {host: api.lan, port: 80, tls: none, rate_limit: 1/h}
";

#[track_caller]
fn has(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is not in {text:.1000}");
}

#[test]
fn site_is_compressed_limited_and_put_into_maintenance() {
    if skip() {
        return;
    }
    let agent = Agent::start();
    agent.import_busybox();
    let curl = |args: &str| {
        let mut curl = agent.host.command("curl");
        curl.args(["-isS", "-m", "20", "--noproxy", "*", "--connect-to", "::127.0.0.1:"]);
        Output::of(curl.args(args.split(' ')))
    };
    let ctl = |args: &str| {
        let output = agent.ctl(&args.split(' ').collect::<Vec<_>>());
        assert_eq!(output.code, 0, "{output:?}");
        output.stdout
    };
    deploy(&agent, "shop", STACK);
    has(&until_contains("200 OK", || curl("shop.lan")), "Vary: Accept-Encoding");
    let page: String = (1..=50_000).map(|number| format!("{number}\n")).collect();
    for (name, version) in [("gzip", "--http1.1"), ("zstd", "--http2-prior-knowledge")] {
        let args = format!("{version} --compressed -H accept-encoding:{name} shop.lan");
        let (get, head) = (curl(&args), curl(&format!("-I {args}")));
        assert!(get.code == 0 && get.stdout.contains(page.trim()), "{}", get.stderr);
        for response in [get.stdout, head.stdout].map(|text| text.to_lowercase()) {
            has(&response, &format!("content-encoding: {name}"));
            assert!(!response.contains("content-length"));
        }
    }
    has(&curl("api.lan").stdout, "200 OK");

    // Each command returns only after the proxy has applied it.
    ctl("ingress maintenance on shop.lan --message Upgrading");
    has(&curl("shop.lan").stdout, "Upgrading");
    has(&ctl("ingress ls"), "maintenance");
    has(&agent.ctl(&["status"]).stdout, "maintenance is on for shop.lan");
    let output = try_deploy(&agent, "shop", &STACK.replace("compress: true", "compress: false"));
    assert_eq!(output.code, 0, "{output:?}");
    has(&output.stderr, "shows a maintenance page");
    has(&curl("shop.lan").stdout, "Upgrading");
    ctl("ingress maintenance off shop.lan");
    has(&curl("shop.lan").stdout, "200 OK");
    has(&curl("api.lan").stdout, "429 Too Many Requests");
    ctl("ingress maintenance on --stack shop");
    ctl("stack stop shop");
    has(&curl("api.lan").stdout, "Down for maintenance");
}
