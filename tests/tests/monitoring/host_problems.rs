//! `ctl node check`, `agent --check` and findings on hosts that have problems.

use shoal_tests::{SystemLab, until};

/// Returns a script that adds a foreign firewall rule for the containers' packets.
fn block(hook: &str) -> String {
    format!(
        "nft 'add table inet other; add chain inet other {hook} {{ type filter hook {hook} priority \
         5; }}; add rule inet other {hook} ip saddr 10.0.0.0/8 reject'"
    )
}

#[test]
#[ignore = "make acceptance"]
fn check_fails_while_another_firewall_blocks_containers() {
    let Some(lab) = SystemLab::new() else { return };
    let hosts = lab.cluster(1, 1);
    let (manager, worker) = (&hosts[0], &hosts[1]);
    let check = || manager.ctl(&["node", "check", worker.name()]);
    for (hook, target) in [("forward", "another container"), ("input", "the node's DNS server")] {
        worker.sh(&block(hook));
        let failed = check();
        let problem = format!("error: a container cannot reach {target}");
        assert!(failed.code == 1 && failed.stdout.contains(&problem), "{failed:?}");
        worker.sh("nft delete table inet other");
    }
    worker.sh("agent --check");
    assert!(check().stdout.contains("container  ok"));

    manager.sh("systemctl stop shoal");
    let own = || worker.ctl(&["node", "check"]).stdout;
    until("the worker reports the outage", own, |text| text.contains("no session with a manager"));
}

#[test]
#[ignore = "make acceptance"]
fn missing_features_show_in_the_status_and_warn_the_deploy() {
    let Some(lab) = SystemLab::new() else { return };
    let host = &lab.cluster(1, 0)[0];
    host.sh("mv /usr/bin/restic /srv; mount --bind /dev/null /sys/fs/cgroup/cgroup.controllers");
    let checked = host.ctl(&["node", "check"]).stdout;
    assert!(
        checked.contains("install the package restic") && checked.contains("cgroup_enable=memory"),
        "{checked}"
    );
    let status = || host.ctl(&["status"]).stdout;
    let shown = until("the status has a note", status, |text| text.contains("memory limits"));
    assert!(!shown.contains("restic"), "{shown}");
    let info = || host.must(&["info"]);
    until("the info lists the unused feature", info, |text| text.contains("restic"));

    host.write("/srv/app.yml", "services:\n  web: {image: hello, mem_limit: 64m}\n");
    for command in [
        "stack deploy -f /srv/app.yml app",
        "service create --name one --limit-memory 64m hello",
        "run --rm --memory 64m busybox true",
    ] {
        let output = host.sh(&format!("ctl {command} 2>&1"));
        assert!(output.contains("memory limits"), "{command}: {output}");
    }
    host.sh("mv /srv/restic /usr/bin");
    host.ctl(&["node", "check"]);
    until("the note is gone", info, |text| !text.contains("restic"));
}

#[test]
#[ignore = "make acceptance"]
fn node_add_refuses_a_host_that_fails_its_check() {
    let Some(lab) = SystemLab::new() else { return };
    let (manager, new) = (&lab.cluster(1, 0)[0], lab.boot(2));
    new.install();
    new.sh("systemctl start ssh; mkdir -p /var/lib/shoal; mount -t tmpfs -o size=1m,mode=700 x /var/lib/shoal");
    let add = || manager.ctl(&["node", "add", &format!("ssh://root@{}", new.address())]);
    let refused = add();
    assert!(refused.code == 1 && refused.stderr.contains("disk       error"), "{refused:?}");
    new.sh("umount /var/lib/shoal; systemctl start firewalld");
    let refused = add();
    assert!(refused.code == 1 && refused.stderr.contains("--add-port=2377/tcp"), "{refused:?}");
    assert_eq!(manager.must(&["node", "ls", "-q"]).lines().count(), 1);

    new.sh(&format!("systemctl stop firewalld; {}", block("forward")));
    let joined = add();
    assert!(joined.code == 1 && joined.stderr.contains("has joined, but has failed"), "{joined:?}");
    new.sh("nft delete table inet other");
    let added = add();
    assert_eq!(added.code, 0, "{added:?}");

    new.sh("systemctl start firewalld");
    let check = || manager.ctl(&["node", "check", new.name()]).stdout;
    let has_fix = |text: &String| text.contains("last reported") && text.contains("--add-port");
    until("the unreachable node's findings are shown", check, has_fix);
}
