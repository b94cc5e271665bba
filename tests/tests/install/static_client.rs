//! The static `ctl`, in a root like that of a minimal CI image.

use std::env::consts::ARCH;
use std::fs;
use std::process::Command;

use shoal_tests::{Output, TestCluster, skip};

/// Runs a script in the root `$0`, which has no /proc. The install script needs /dev/null.
const ENTER: &str = r#"cd "$0"; mkdir bin dev tmp; cp /bin/busybox bin
chroot . /bin/busybox --install -s /bin
touch dev/null; mount --bind /dev/null dev/null
exec chroot . /bin/env -i PATH=/bin:/usr/local/bin "SHOAL_HOST=$1" "SHOAL_TOKEN=$2" sh -ec "$3""#;

const JOB: &str = r#"cd /release; sha256sum shoal* >SHA256SUMS; sh /get-shoal.sh --client /release
mkdir /shop; cd /shop; echo built >built; echo mounted >mounted
printf 'FROM busybox\nCOPY built /\n' >Dockerfile
echo 'services: {web: {build: ., init: true, command: sleep 1000, volumes: ["./mounted:/mounted:ro"]}}' >compose.yml
ctl stack deploy
ctl exec shop_web cat /built /mounted"#;

#[test]
#[ignore = "make acceptance"]
fn static_ctl_deploys_from_a_root_with_only_busybox() {
    if skip() {
        return;
    }
    let repository = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let root = tempfile::tempdir().unwrap();
    let target = format!("{ARCH}-unknown-linux-musl");
    let mut pack = Command::new(format!("{repository}/scripts/package.sh"));
    pack.env("BINARIES", format!("target/cross/build/{target}/release-test")).env("TARGET", target);
    let packed = Output::of(
        pack.env("PROFILE", "dev").env("OUT", root.path().join("release")).arg("client"),
    );
    assert_eq!(packed.code, 0, "{packed:#?}");
    fs::copy(format!("{repository}/packaging/get-shoal.sh"), root.path().join("get-shoal.sh"))
        .unwrap();

    let cluster = TestCluster::with_api(1, 0);
    let manager = &cluster.managers[0];
    let token = manager.create_token("ci", &["--role", "deployer", "--stack", "shop"]);
    let runner = cluster.switch.host(50);
    let mut job = runner.command("unshare");
    job.args(["--mount", "sh", "-ec", ENTER]).arg(root.path());
    let output = Output::of(job.arg(manager.api_url()).arg(token).arg(JOB));
    assert!(output.stdout.ends_with("built\nmounted\n"), "{output:#?}");
}
