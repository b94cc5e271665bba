//! Pushes an image to a real Gitea and deploys it from there.

use std::fs;

use shoal_tests::{
    Agent, BackgroundProcess, Host, Output, TestCluster, serial_guard, skip, test_artifact, until,
};

const REGISTRY: &str = "192.0.2.17:3000";
const PASSWORD: &str = "correct-horse";
const GITEA_CONFIG: &str = "
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
ROOT_URL = http://192.0.2.17:3000/
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[service]
DEFAULT_USER_VISIBILITY = private
";

/// A Gitea server with the user `ann`, whose images are private.
struct Gitea {
    _server: BackgroundProcess,
    _dir: tempfile::TempDir,
}

impl Gitea {
    fn start(host: &Host) -> Self {
        let dir = tempfile::Builder::new().prefix("shoal-gitea-").tempdir().unwrap();
        let work = dir.path().display().to_string();
        let config = format!("{work}/app.ini");
        fs::write(&config, GITEA_CONFIG).unwrap();

        let program = test_artifact("gitea/bin/gitea").display().to_string();
        let home = format!("HOME={work}");
        let gitea = [home.as_str(), &program, "--work-path", &work, "--config", &config];
        let add_user = format!(
            "admin user create --username ann --password {PASSWORD} --email ann@example.com \
             --must-change-password=false"
        );
        for command in ["migrate", &add_user] {
            let output = Output::of(host.command("env").args(gitea).args(command.split(' ')));
            assert_eq!(output.code, 0, "{output:#?}");
        }

        let server = host.start("env", &[gitea.as_slice(), &["web"]].concat());
        until("Gitea responds", || host.get_from_loopback(3000, "/api/healthz"), Option::is_some);
        Self { _server: server, _dir: dir }
    }
}

fn log_in(agent: &Agent, password: &str) -> Output {
    agent.ctl(&["login", "-u", "ann", "-p", password, REGISTRY])
}

#[test]
#[ignore = "make acceptance"]
fn pushed_image_deploys_from_gitea() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let config = format!("[registries.{REGISTRY:?}]\nhttp = true\n");
    let cluster = TestCluster::start_prepared(1, 1, &[], |agent| agent.write_config(&config));
    let server = cluster.switch.host(7);
    let _gitea = Gitea::start(&server);

    // Push from outside the cluster, so that its nodes can get the image only from Gitea.
    let mut publisher = Agent::on(cluster.switch.host(8), &[]);
    publisher.write_config(&config);
    publisher.restart();
    publisher.import_hello();
    let image = format!("{REGISTRY}/ann/hello:1");
    publisher.must(&["image", "tag", "shoal-hello", &image]);

    let anonymous = publisher.expect_exit(1, &["image", "push", &image]);
    assert!(anonymous.stderr.contains("ctl login"), "{anonymous:#?}");
    let wrong = log_in(&publisher, "wrong");
    assert!(wrong.code == 1 && wrong.stderr.contains("refused"), "{wrong:#?}");
    assert_eq!(log_in(&publisher, PASSWORD).code, 0);
    publisher.must(&["image", "push", &image]);

    let manager = &cluster.managers[0];
    let compose = format!(
        "services:\n  web: {{image: '{image}', ports: ['8080:8080'], deploy: {{mode: global}}}}\n"
    );
    let file = manager.file("shop.yml", &compose);
    let deploy = ["stack", "deploy", "-f", &file, "shop", "--timeout", "60s"];
    let denied = manager.expect_exit(1, &deploy);
    assert!(denied.stderr.contains("ctl login"), "{denied:#?}");

    assert_eq!(log_in(manager, PASSWORD).code, 0);
    manager.must(&deploy);
    assert_eq!(manager.running("shop").len(), 2);
    for agent in cluster.agents() {
        let page = || agent.host.get_from_loopback(8080, "/").unwrap_or_default();
        until("the page is served", page, |page| page.contains("Hello from Shoal"));
    }
}
