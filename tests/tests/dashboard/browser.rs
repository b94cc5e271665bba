//! The dashboard in Chromium, on three nodes. The steps are in agent/dashboard/web/browser.

use shoal_tests::{BrowserLab, serial_guard, skip};

use super::{catalog, month};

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
fn operator_manages_a_cluster_from_the_dashboard() {
    with_lab(|lab| lab.run("scenario.ts", &[]));
}

#[test]
#[ignore = "make screenshots"]
fn every_view_is_accessible_in_both_themes_and_on_a_phone() {
    with_lab(|lab| {
        let _server = catalog::serve(lab, &catalog::own_catalog());
        let dir = lab.cluster.managers[0].dir().display();
        let (history, data) = (format!("{dir}/month"), format!("{dir}/data"));
        std::fs::write(&history, month::archive()).unwrap();
        let env = [("TEST_MONTH", history.as_str()), ("TEST_DATA_DIR", data.as_str())];
        lab.run_with("screenshots.ts", &[], &env);
    });
}
