//! Routine administration in Chromium, on three nodes. Each test runs the steps of one file in
//! agent/dashboard/web/browser/steps.

use std::fs;
use std::process::Command;

use shoal_tests::{
    Agent, BrowserLab, Registry, busybox_root, serial_guard, skip, test_artifact, until,
};

use crate::monitoring::{notifications, ntfy};

const SCRIPT: &str = "control_panel.ts";

fn with_lab(test: impl FnOnce(&BrowserLab)) {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    if let Some(lab) = BrowserLab::start(2) {
        test(&lab);
    }
}

#[test]
#[ignore = "make acceptance"]
fn applications_tasks_need_no_terminal() {
    with_lab(|lab| lab.run(SCRIPT, &["applications"]));
}

#[test]
#[ignore = "make acceptance"]
fn domains_tasks_need_no_terminal() {
    with_lab(|lab| lab.run(SCRIPT, &["domains"]));
}

#[test]
#[ignore = "make acceptance"]
fn dashboard_is_published_on_a_domain() {
    with_lab(|lab| lab.run(SCRIPT, &["publishing"]));
}

#[test]
#[ignore = "make acceptance"]
fn data_tasks_need_no_terminal() {
    with_lab(|lab| lab.run(SCRIPT, &["data"]));
}

#[test]
#[ignore = "make acceptance"]
fn cluster_tasks_need_no_terminal() {
    with_lab(|lab| {
        let manager = &lab.cluster.managers[0];
        let registry = private_registry(manager);
        let env = [("TEST_REGISTRY", registry.address())];
        let mut spare = Agent::on(lab.cluster.switch.host(4), &["--name", "w3"]);
        std::thread::scope(|scope| {
            scope.spawn(|| lab.run_with(SCRIPT, &["cluster"], &env));
            let path = manager.dir().join("browser/agent.toml");
            let read = || fs::read_to_string(&path).unwrap_or_default();
            spare.write_config(&until("the join settings", read, |text| !text.is_empty()));
            spare.restart_worker();
        });
    });
}

/// Starts a registry that requires a login and has busybox as `private:1`.
fn private_registry(agent: &Agent) -> Registry {
    let mut registry = Registry::new();
    let (root, layer) = (registry.scratch().join("root"), registry.scratch().join("layer.tar"));
    busybox_root(&root);
    let packed = Command::new("tar").arg("-cf").arg(&layer).arg("-C").arg(&root).arg(".").status();
    assert!(packed.unwrap().success());
    let _digest = registry.put("private", "1", &[layer], &serde_json::json!({}));
    registry.serve_with_auth(&agent.host);
    registry
}

#[test]
#[ignore = "make acceptance"]
fn integrations_work_with_real_servers() {
    with_lab(|lab| {
        let manager = &lab.cluster.managers[0];
        let registry = private_registry(manager);
        let _mail_server = notifications::start_mail_server(manager);
        let mail = manager.dir().join("mail").display().to_string();
        let ntfy_address = format!("{}:9080", manager.host.address());
        let _ntfy = ntfy::start_server(manager, &ntfy_address);

        let minio = test_artifact("minio/bin").display().to_string();
        let line = format!(
            "MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=secret-key MINIO_UPDATE=off {minio}/minio \
             server {}/minio",
            manager.dir().display()
        );
        let _minio = lab.host.start("env", &Vec::from_iter(line.split(' ')));

        let env = [
            ("TEST_REGISTRY", registry.address()),
            ("TEST_MAIL", mail.as_str()),
            ("TEST_NTFY", ntfy_address.as_str()),
            ("TEST_NTFY_TOKEN", ntfy::TOKEN),
            ("TEST_MINIO_PROGRAMS", minio.as_str()),
        ];
        lab.run_with(SCRIPT, &["integrations"], &env);
    });
}

#[test]
#[ignore = "make acceptance"]
fn team_tasks_need_no_terminal() {
    with_lab(|lab| {
        lab.cluster.managers[0].must(&["node", "promote", "w1", "w2"]);
        let other = lab.cluster.workers[0].api_url();
        let env = [("TEST_OTHER_URL", other.as_str()), ("TEST_ADDRESS", lab.host.address())];
        lab.run_with(SCRIPT, &["team"], &env);
    });
}

#[test]
#[ignore = "make acceptance"]
fn diagnosis_tasks_need_no_terminal() {
    with_lab(|lab| lab.run(SCRIPT, &["diagnosis"]));
}
