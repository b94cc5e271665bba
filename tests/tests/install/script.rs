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

/// Runs the script on a host that has only a wget, which reports a redirect as GNU's and BusyBox's do.
const REDIRECTED_INSTALL: &str = r#"mkdir bin
for tool in uname mktemp id grep rm; do ln -s "$(command -v $tool)" bin; done
printf '#!/bin/sh\necho "  Location: http://localhost/SHA256SUMS" >&2\n' >bin/wget; chmod +x bin/wget
PATH=$PWD/bin /bin/sh "$0" --client --release-key none https://localhost"#;

#[test]
fn wget_must_not_leave_https() {
    let dir = tempfile::tempdir().unwrap();
    let installer = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/get-shoal.sh");
    let mut shell = Command::new("sh");
    let output = Output::of(shell.args(["-ec", REDIRECTED_INSTALL, installer]).current_dir(&dir));
    assert!(output.stderr.contains("redirects to an unencrypted URL"), "{output:#?}");
}

/// Defines `publish VERSION`, which replaces the release with one that the publisher has signed.
const PUBLISHER: &str = r#"export SHOAL_CONFIG=$PWD/config
sums() { (cd release; sha256sum shoal* >SHA256SUMS); }
sign() { openssl dgst -sha256 -sign $1 -out release/SHA256SUMS.sig release/SHA256SUMS; }
pack() {
    rm -f release/shoal*; mkdir -p release files/bin files/share
    printf '#!/bin/sh\necho ctl %s\n' $1 >files/bin/ctl; chmod +x files/bin/ctl
    tar -czf release/shoal-ctl-$1-linux-$(uname -m).tar.gz files; sums
}
publish() { pack $1; sign publisher; }"#;

const CREATE_KEYS: &str = "for key in publisher attacker; do
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out $key
done
openssl pkey -in publisher -pubout -out key.pem";

#[test]
fn known_key_admits_only_signed_releases_that_are_not_older() {
    let dir = tempfile::tempdir().unwrap();
    let sh = |script: &str| {
        let installer = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/get-shoal.sh");
        let script = format!("{PUBLISHER}\n{script}");
        Output::of(Command::new("sh").args(["-ec", &script, installer]).current_dir(dir.path()))
    };
    assert_eq!(sh(CREATE_KEYS).code, 0);

    for (change, arguments, error, installed) in [
        ("pack 0.9.0", "release", "", "0.9.0"),
        (":", "http://127.0.0.1:1", "--allow-http", "0.9.0"),
        (":", "--allow-http http://127.0.0.1:1", "cannot download", "0.9.0"),
        (":", "--release-key missing release", "not a file with a public key", "0.9.0"),
        ("publish 0.10.0-rc.1", "--release-key key.pem release", "", "0.10.0-rc.1"),
        // From here on, the saved key applies.
        ("publish 0.10.0", "release", "", "0.10.0"),
        ("pack 2.0.0", "release", "signature of SHA256SUMS does not match", "0.10.0"),
        ("sign attacker", "release", "signature of SHA256SUMS does not match", "0.10.0"),
        ("rm release/*.sig", "--allow-http release", "requires a signed release", "0.10.0"),
        ("publish 0.10.0-rc.2", "release", "older than the installed", "0.10.0"),
        ("publish 0.9.0", "release", "older than the installed", "0.10.0"),
        (":", "--version 2.0.0 release", "not 2.0.0", "0.10.0"),
        (":", "--version 0.9.0 release", "", "0.9.0"),
        ("pack 3.0.0", "--release-key none release", "", "3.0.0"),
    ] {
        let output = sh(&format!(r#"{change}; "$0" --client --prefix tools {arguments}"#));
        assert_eq!(output.code == 0, error.is_empty(), "{change}, {arguments}: {output:#?}");
        assert!(output.stderr.contains(error), "{change}, {arguments}: {output:#?}");
        assert_eq!(sh("tools/bin/ctl").stdout.trim(), format!("ctl {installed}"));
    }
}
