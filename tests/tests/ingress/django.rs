//! Django under gunicorn, with `ALLOWED_HOSTS` and `SECURE_SSL_REDIRECT`, is updated under load.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::io::Read;
use std::process::Stdio;

use shoal_tests::{Agent, Output, images_missing, serial_guard, skip};

use super::{Curl, internal_ca};

const GUNICORN: &str = "exec gunicorn --bind 0.0.0.0:8000 shop";
const SETTINGS: &str = "export SECRET_KEY=test;";

struct Site {
    agent: Agent,
    ca: String,
}

impl Site {
    /// Deploys version 1 with the service keys `keys`. Returns `None` if the test must be skipped.
    fn start(keys: &str) -> Option<Self> {
        if skip() || images_missing(["django"]) {
            return None;
        }
        let agent = Agent::start();
        agent.import_packed("django");

        let mut site = Self { agent, ca: String::new() };
        let output = site.deploy(1, &format!("{SETTINGS} {GUNICORN}"), keys);
        assert_eq!(output.code, 0, "{output:?}");
        site.ca = internal_ca(&site.agent);
        site.expect_version(1);
        Some(site)
    }

    /// Deploys a version whose tasks run the shell command `script`.
    fn deploy(&self, version: u32, script: &str, keys: &str) -> Output {
        let _ = self.agent.file("shop.py", include_str!("django_app.py"));
        let text = format!(
            "configs: {{shop.py: {{file: shop.py}}}}
services:
  web:
    image: django
    command: [sh, -c, '{script}']
    configs: [shop.py]
    environment: [VERSION={version}]
    x-shoal-ingress: shop.lan:8000
    deploy:
      replicas: 2
      update_config: {{order: start-first, failure_action: rollback, x-shoal-progress-deadline: 25s}}
    {keys}
"
        );
        let file = self.agent.file("shop.yml", &text);
        self.agent.ctl(&["stack", "deploy", "-f", &file, "shop", "--timeout", "180s"])
    }

    fn expect_version(&self, version: u32) {
        let curl = Curl { from: &self.agent.host, to: &self.agent.host, ca: &self.ca };
        curl.expect("https://shop.lan/", &format!("version {version}"));
    }

    /// Runs `work` under load, and asserts that exactly the `versions` have responded, and that no
    /// request has failed.
    fn assert_served_by(&self, versions: &[u32], work: impl FnOnce()) {
        let mut client = self.agent.host.command("python3");
        client.args(["-c", include_str!("django_client.py"), &self.ca, self.agent.host.address()]);
        let mut client = client.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // A deploy can fail sooner than Python starts.
        client.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();

        work();

        // This closes the client's input, which stops it.
        let report = client.wait_with_output().unwrap();
        let counts: BTreeMap<String, u64> = serde_json::from_slice(&report.stdout).unwrap();
        let expected = versions.iter().map(|version| format!("version {version}"));
        assert!(counts.keys().cloned().eq(expected), "{counts:?}");
    }
}

#[test]
#[ignore = "make acceptance"]
fn no_request_fails_during_good_slow_and_broken_updates() {
    let _turn = serial_guard();
    let Some(site) = Site::start("") else { return };

    for (version, script) in [
        (2, format!("{SETTINGS} {GUNICORN}")),
        // A migration delays the server.
        (3, format!("sleep 10; {SETTINGS} {GUNICORN}")),
        // The port is open while the worker still imports the application.
        (4, format!("export IMPORT_SECONDS=5; {SETTINGS} {GUNICORN}")),
    ] {
        site.assert_served_by(&[version - 1, version], || {
            let output = site.deploy(version, &script, "");
            assert_eq!(output.code, 0, "{output:?}");
        });
    }

    for script in [
        // By default, gunicorn listens only on loopback.
        format!("{SETTINGS} exec gunicorn shop"),
        // The import fails before the port opens.
        format!("{GUNICORN} --preload"),
    ] {
        site.assert_served_by(&[4], || {
            let output = site.deploy(5, &script, "");
            assert_eq!(output.code, 1, "{output:?}");
        });
        site.expect_version(4);
    }
}

/// Without `--preload`, gunicorn opens its port first, and exits when its worker fails to boot.
#[test]
#[ignore = "make acceptance"]
fn no_request_fails_if_the_import_fails_after_the_port_opens() {
    let _turn = serial_guard();
    let Some(site) = Site::start("") else { return };

    site.assert_served_by(&[1], || {
        let output = site.deploy(2, GUNICORN, "");
        assert_eq!(output.code, 1, "{output:?}");
    });
    site.expect_version(1);
}

#[test]
#[ignore = "make acceptance"]
fn http_check_reaches_the_view_and_stops_a_broken_update() {
    let _turn = serial_guard();
    let check = "healthcheck: {x-shoal-http: 8000/up, interval: 1s, start_period: 20s}";
    let Some(site) = Site::start(check) else { return };

    // The status would be 400 for another host, and 301 without X-Forwarded-Proto.
    let format = "{{json .State.Health}}";
    let health = site.agent.must(&["container", "inspect", "--format", format, "shop_web.1"]);
    assert!(health.contains("HTTP status 200 for shop.lan"), "{health}");

    // The second version passes the check on loopback, but the ingress cannot reach it.
    for script in [GUNICORN.to_owned(), format!("{SETTINGS} exec gunicorn shop")] {
        site.assert_served_by(&[1], || {
            let output = site.deploy(2, &script, check);
            assert_eq!(output.code, 1, "{output:?}");
        });
    }
}
