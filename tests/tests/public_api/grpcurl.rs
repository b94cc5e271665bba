//! Follows the API guide with grpcurl.

use shoal_tests::{TestCluster, serial_guard, skip};

use super::guide::Shell;

#[test]
#[ignore = "make acceptance"]
fn grpcurl_works_as_the_guide_shows() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_api(1, 0);
    let shell = Shell::new(&cluster.managers[0]);
    assert!(!shell.follow("Explore with grpcurl").contains("shoal.v1.Dispatcher"));
    let error = shell.run(
        "! grpcurl -plaintext -d '{\"service\": \"web\"}' unix:///run/shoal/shoal.sock \
         shoal.v1.Control/GetService",
    );
    assert!(error.contains(r#""reason": "NOT_FOUND""#), "{error}");
}
