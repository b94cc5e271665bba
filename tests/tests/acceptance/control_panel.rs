//! Routine administration in Chromium, on three nodes. Each test runs the steps of one file in
//! agent/dashboard/web/browser/steps.

use shoal_tests::{BrowserLab, serial_guard, skip};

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
fn data_tasks_need_no_terminal() {
    with_lab(|lab| lab.run(SCRIPT, &["data"]));
}

#[test]
#[ignore = "make acceptance"]
fn cluster_tasks_need_no_terminal() {
    with_lab(|lab| lab.run(SCRIPT, &["cluster"]));
}

#[test]
#[ignore = "make acceptance"]
fn team_tasks_need_no_terminal() {
    with_lab(|lab| lab.run(SCRIPT, &["team"]));
}

#[test]
#[ignore = "make acceptance"]
fn diagnosis_tasks_need_no_terminal() {
    with_lab(|lab| lab.run(SCRIPT, &["diagnosis"]));
}
