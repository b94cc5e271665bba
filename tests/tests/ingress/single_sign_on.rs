//! The `sso` example with Chromium, oauth2-proxy and an OIDC provider.

use shoal_tests::{BrowserLab, images_missing, serial_guard, skip};

#[test]
#[ignore = "make acceptance"]
fn browser_logs_in_through_oauth2_proxy() {
    let _turn = serial_guard();
    if skip() || images_missing(["python"]) {
        return;
    }
    let Some(lab) = BrowserLab::start(0) else { return };
    let manager = &lab.cluster.managers[0];
    manager.import_packed("python");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ingress/single_sign_on/login.js");
    lab.run(script, &[manager.host.address(), lab.host.address()]);
}
