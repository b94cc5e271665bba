//! The ingress availability test with more updates.

#[test]
#[ignore = "make acceptance"]
fn no_request_fails_during_ten_updates() {
    crate::ingress::availability::update_and_restart(10);
}
