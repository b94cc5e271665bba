//! Tests the cluster registry's brute-force protection, which takes many slow password checks.

use shoal_tests::{serial_guard, skip};

use super::cluster_registry::{request, start_with_registry};

#[test]
#[ignore = "make acceptance"]
fn password_guessing_is_throttled_but_verified_credentials_work() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start_with_registry();
    let status = |user: &str| request(&agent, user, "GET", "/v2/", &[]).0;
    assert_eq!(status("ann:pass"), 200);
    assert!((0..30).any(|_| status("ann:guess") == 429));
    assert_eq!(status("ann:pass"), 200);
}
