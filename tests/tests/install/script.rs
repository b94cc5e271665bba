//! `packaging/get-shoal.sh` installs a client from a release with placeholder programs.

use std::fs;
use std::process::Command;

use shoal_tests::Output;

const CREATE_RELEASE: &str = r#"mkdir -p release fake files/bin files/share
for platform in linux-x86_64 linux-aarch64 macos-aarch64; do
    printf $platform >files/bin/ctl; tar -czf release/shoal-ctl-1.0.0-$platform.tar.gz files
done
echo 'if [ $1 = -s ]; then echo $SYSTEM; else echo $MACHINE; fi' >fake/uname; chmod +x fake/uname
cd release; sha256sum shoal* >SHA256SUMS
cp shoal-ctl-1.0.0-linux-aarch64.tar.gz shoal-ctl-1.0.0-linux-x86_64.tar.gz"#;

#[test]
fn installs_only_a_verified_client_for_the_platform() {
    let dir = tempfile::tempdir().unwrap();
    let sh = |script: &str| {
        let installer = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/get-shoal.sh");
        Output::of(Command::new("sh").args(["-ec", script, installer]).current_dir(dir.path()))
    };
    assert_eq!(sh(CREATE_RELEASE).code, 0);
    for (system, machine, error, installed) in [
        ("Linux", "aarch64", "", "linux-aarch64"),
        ("Darwin", "arm64", "", "macos-aarch64"),
        ("Linux", "x86_64", "does not match SHA256SUMS", "macos-aarch64"),
        ("Darwin", "x86_64", "lists no shoal-ctl-VERSION-macos-x86_64", "macos-aarch64"),
        ("Linux", "riscv64", "only x86-64 and arm64", "macos-aarch64"),
    ] {
        let output = sh(&format!(
            r#"SYSTEM={system} MACHINE={machine} PATH=$PWD/fake:$PATH "$0" --client --prefix 'my tools' release"#
        ));
        assert_eq!(output.code == 0, error.is_empty(), "{output:#?}");
        assert!(output.stderr.contains(error), "{output:#?}");
        assert_eq!(fs::read_to_string(dir.path().join("my tools/bin/ctl")).unwrap(), installed);
    }
}
