//! The ingress availability test with more updates, and with private nodes.

#[test]
#[ignore = "make acceptance"]
fn no_request_fails_during_ten_updates() {
    super::availability::update_and_restart(10, false);
}

#[test]
#[ignore = "make acceptance"]
fn no_request_to_private_nodes_fails() {
    super::availability::update_and_restart(2, true);
}
