//! The dashboard in Chromium, on three nodes. The steps are in agent/dashboard/web/browser.

use shoal_tests::{BrowserLab, serial_guard, skip};

fn run(script: &str) {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    if let Some(lab) = BrowserLab::start(2) {
        lab.run(script, &[]);
    }
}

#[test]
fn operator_manages_a_cluster_from_the_dashboard() {
    run("scenario.ts");
}

#[test]
#[ignore = "make screenshots"]
fn every_view_is_accessible_in_both_themes_and_on_a_phone() {
    run("screenshots.ts");
}
