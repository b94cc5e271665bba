//! The .rpm and the archive, the install script on a node, and the package choice of `ctl node add`.

use std::path::Path;

use shoal_tests::{System, SystemLab};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Makes the host identify as Rocky Linux, and tells rpm about the software that it has.
fn imitate_rocky(host: &System) {
    host.write("/etc/os-release", "ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\n");
    host.write(
        "/srv/base.spec",
        "Name: base\nVersion: 1\nRelease: 1\nSummary: Base\nLicense: MIT\nBuildArch: noarch\n\
         Provides: /bin/sh, nftables, glibc = 2.41\n%description\n%files\n",
    );
    host.sh("rpmbuild -bb -D '_rpmdir /srv' /srv/base.spec; rpm -i /srv/noarch/base-*.rpm");
}

/// Checks what all formats promise, given the commands for each step.
fn check_life_cycle(host: &System, install: &str, upgrade: &str, remove: &str) {
    assert!(host.sh(install).contains("systemctl enable --now shoal"));
    assert_eq!(host.try_sh("systemctl is-active shoal").stdout, "inactive\n");
    assert_eq!(host.sh("stat -c %a:%U /etc/shoal/agent.toml"), "600:root");
    host.sh(r#"echo 'data-dir = "/srv/data"' >>/etc/shoal/agent.toml"#);
    host.start_agent();
    host.import_images();
    host.sh("ctl run -d --init --name db -v kept:/data busybox sleep 1000");
    let agent = || host.sh("systemctl show -p MainPID --value shoal");
    let container = || host.sh("ctl inspect -f '{{.State.Pid}}' db");
    let (old_agent, pid) = (agent(), container());

    host.sh(upgrade);
    assert_ne!(agent(), old_agent);
    assert_eq!(container(), pid);
    host.sh("systemctl is-enabled shoal");

    host.sh(remove);
    host.sh(&format!("test ! -e /proc/{pid}; test ! -e /run/shoal"));
    let leftovers =
        "nft list tables; find /usr /etc/systemd -name shoal.service -o -path '*/bin/ctl'";
    assert_eq!(host.sh(leftovers), "");

    host.sh(install);
    host.start_agent();
    assert!(host.sh("ctl volume ls").contains("kept"));
}

#[test]
#[ignore = "make acceptance"]
fn rpm_installs_upgrades_and_uninstalls() {
    let Some(lab) = SystemLab::new() else { return };
    let host = lab.boot(1);
    imitate_rocky(&host);
    host.publish("/srv/old", "1.0.0-rc.1", "rpm");
    host.publish("/srv/new", "1.0.0", "rpm");
    check_life_cycle(&host, "rpm -i /srv/old/*.rpm", "rpm -U /srv/new/*.rpm", "rpm -e shoal");
    host.sh("get-shoal.sh /srv/new; rpm -q shoal-1.0.0; rpm -V --noconfig shoal");
}

#[test]
#[ignore = "make acceptance"]
fn install_script_upgrades_an_archive_with_an_archive() {
    let Some(lab) = SystemLab::new() else { return };
    let host = lab.boot(1);
    host.publish("/srv/release", VERSION, "archive");
    let remove = "cd /srv; tar -xf release/*.tar.gz; shoal-*/install.sh remove";
    let install = "get-shoal.sh --format tar.gz /srv/release";
    check_life_cycle(&host, install, "get-shoal.sh /srv/release", remove);
    let second_copy = host.try_sh("get-shoal.sh --format deb /srv/release");
    assert!(second_copy.stderr.contains("use the same format"), "{second_copy:#?}");
}

const SIGN: &str = "openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out private
openssl pkey -in private -pubout -out key.pem
openssl dgst -sha256 -sign private -out SHA256SUMS.sig SHA256SUMS";

#[test]
#[ignore = "make acceptance"]
fn node_add_chooses_and_verifies_the_package() {
    let Some(lab) = SystemLab::new() else { return };
    let [manager, debian, rocky] = [1, 2, 3].map(|number| lab.boot(number));
    imitate_rocky(&rocky);
    let deb = format!("/srv/release/shoal_{VERSION}_$(dpkg --print-architecture).deb");
    manager.sh(&format!("install -D {} {deb}", System::PACKAGE));
    manager.publish("/srv/release", VERSION, "rpm");
    let keys = tempfile::tempdir().unwrap();
    let checksums = manager.try_sh("cat /srv/release/SHA256SUMS").stdout;
    std::fs::write(keys.path().join("SHA256SUMS"), checksums).unwrap();
    let mut sign = std::process::Command::new("sh");
    assert!(sign.args(["-ec", SIGN]).current_dir(&keys).status().unwrap().success());
    manager.copy_in(&keys.path().join("SHA256SUMS.sig"), "/srv/release/SHA256SUMS.sig");
    manager.sh("busybox httpd -p 127.0.0.1:8000 -h /srv");
    manager.sh("get-shoal.sh --allow-http http://127.0.0.1:8000/release");
    manager.start_agent();
    manager.set_test_encryption();
    let add = |host: &System, location| {
        host.sh("systemctl start ssh");
        manager.ctl(&[
            "node",
            "add",
            &format!("ssh://root@{}", host.address()),
            "--package",
            location,
        ])
    };

    let assert_refused = |reason: &str| {
        let refused = add(&debian, "http://127.0.0.1:8000/release");
        assert!(refused.code == 1 && refused.stderr.contains(reason), "{refused:#?}");
        debian.sh("test ! -e /etc/shoal");
    };
    let write_checksums = "cd /srv/release; sha256sum shoal* >SHA256SUMS";

    assert_refused("--allow-http");
    manager.copy_in(&keys.path().join("key.pem"), "/etc/shoal/release-key.pem");
    manager.sh(&format!("truncate -s +1 {deb}"));
    assert_refused("checksum");
    manager.sh(write_checksums);
    assert_refused("signature");
    manager.sh(&format!("truncate -s -1 {deb}; {write_checksums}"));

    for (host, location, query) in [
        (&debian, "/srv/release", "dpkg -s shoal"),
        (&rocky, "http://127.0.0.1:8000/release/", "rpm -q shoal"),
    ] {
        let added = add(host, location);
        assert_eq!(added.code, 0, "{added:#?}");
        host.sh(query);
    }
}

#[test]
#[ignore = "make acceptance"]
fn two_commands_create_three_managers_with_the_optional_tools() {
    let Some(lab) = SystemLab::new() else { return };
    let hosts = [1, 2, 3].map(|number| lab.boot(number));
    for host in &hosts {
        // This distribution offers only restic, and one of its repositories is broken.
        let apt = "#!/bin/sh\ncase $* in *--simulate?restic | *--download-only?restic) ;; \
                   *restic) mv /srv/restic /usr/bin ;; *) exit 100 ;; esac\n";
        host.write("/usr/bin/apt-get", apt);
        host.sh("chmod +x /usr/bin/apt-get; mv /usr/bin/restic /srv; rm -f /usr/bin/git");
        host.sh("systemctl start ssh");
    }
    let first = &hosts[0];
    let deb = format!("/srv/shoal_{VERSION}_$(dpkg --print-architecture).deb");
    first.sh(&format!("cp {} {deb}; cd /srv; sha256sum shoal* >SHA256SUMS", System::PACKAGE));
    first.copy_in(&Path::new(ROOT).join("packaging/get-shoal.sh"), "/srv/get-shoal.sh");

    let installed = first.sh("cat /srv/get-shoal.sh | sh -s -- --start /srv");
    assert!(installed.contains("warning: cannot install git"), "{installed}");
    first.set_test_encryption();
    let add = "ctl node add --role manager --package /srv ssh://192.0.2.2 ssh://192.0.2.3";
    assert!(first.try_sh(&format!("{add} --name same")).stderr.contains("apply to one host"));
    first.sh(add);
    assert_eq!(first.sh("ctl node ls -q --filter role=manager").lines().count(), 3);
    for host in &hosts {
        host.sh("restic version");
    }
}
