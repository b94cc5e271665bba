//! Backups and restores of data outside the agent's data directory.

use shoal_tests::{Agent, Output, TestCluster, serial_guard, skip, until};

use crate::volume::project::*;

fn on_host(agent: &Agent, script: &str) -> String {
    let done = Output::of(agent.on_node("sh").args(["-ec", script]));
    assert_eq!(done.code, 0, "{script}: {done:?}");
    done.stdout
}

fn set_policy(agent: &Agent) {
    let repository = agent.dir().join("backups");
    std::fs::create_dir(&repository).unwrap();
    ctl(agent, &format!("backup policy set {}", repository.display()));
}

#[test]
#[ignore = "make acceptance"]
fn project_returns_without_its_source_tree() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &cluster.managers[0];
    set_policy(m1);
    for name in ["app.db", "conf/f", "data/f", "data/db/f"] {
        write_file(m1, name, "saved");
    }
    on_host(m1, "cd /srv/t; chown 7:8 data app.db; chmod 750 data");
    compose(
        m1,
        &[("web", 1, "./data:/d, ./app.db:/f, ./conf:/c:ro"), ("db", 1, "./data/db:/d")],
        "",
    );
    ctl(m1, DEPLOY);
    let describe = "cd /srv/t; find . -mindepth 1 ! -name '*.yml' -printf '%p %U:%G %m\\n' | sort";
    let saved = on_host(m1, describe);
    ctl(m1, "stack backup t");

    write(m1, "t_web", "/d/f", "newer");
    write(m1, "t_db", "/d/f", "newer");
    ctl(m1, "volume restore /srv/t/data --force");
    expect(m1, "t_web", "/d/f /d/db/f", "savednewer");
    let stale = ctl(m1, "volume ls -q --filter name=stale").stdout;
    assert_eq!(
        ctl(m1, &format!("run --rm -v {}:/d busybox cat /d/f", stale.trim())).stdout,
        "newer"
    );

    ctl(m1, "stack rm t");
    on_host(m1, "rm -r /srv/t");
    assert_mentions(&ctl(m1, "stack restore t --force"), &["later edits", "/srv/t/conf"]);
    expect(m1, "t_web", "/d/f /d/db/f /f /c/f", &"saved".repeat(4));
    assert_eq!(on_host(m1, describe), saved);

    on_host(m1, "mkdir /srv/secret; ln -s /srv/secret /srv/t/conf/link");
    // No container has written to this directory, but its files came from a snapshot.
    assert_mentions(&ctl(m1, "run --rm -v /srv/t/conf/link:/l:ro busybox true"), &["symlink"]);
    m1.must(&["exec", "t_web", "sh", "-c", "mv /d/db /d/old; ln -s /srv/secret /d/db"]);
    refused(m1, "volume backup /srv/t/data/db", &["symlink"]);
    refused(m1, "volume restore /srv/t/data/db --force", &["symlink"]);
}

#[test]
#[ignore = "make acceptance"]
fn mounted_disks_and_shares_are_restored_in_place() {
    let _turn = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::with_separate_files(1, 0);
    let m1 = &cluster.managers[0];
    set_policy(m1);
    on_host(
        m1,
        "cd /srv; for d in disk share; do mkdir $d; mount -t tmpfs $d $d; printf saved >$d/f; done",
    );
    let share =
        "{type: bind, source: /srv/share, target: /d, x-shoal-shared: true, x-shoal-backup: true}";
    let disk =
        "disk: {driver_opts: {type: none, o: bind, device: /srv/disk}, x-shoal-backup: true}";
    compose(m1, &[("a", 1, "disk:/d"), ("b", 1, share)], disk);
    ctl(m1, DEPLOY);
    for (service, volume) in [("t_a", "t_disk"), ("t_b", "/srv/share")] {
        ctl(m1, &format!("volume backup {volume}"));
        write(m1, service, "/d/f", "newer");
        ctl(m1, &format!("volume restore {volume} --force"));
        expect(m1, service, "/d/f /d/.shoal-restore-*/replaced/f", "savednewer");
    }
    let own = format!("{}/data/volumes/.staging", m1.dir().display());
    until("no mount is left", || on_host(m1, "cat /proc/mounts"), |mounts| !mounts.contains(&own));

    on_host(m1, "umount /srv/disk /srv/share");
    for volume in ["t_disk", "/srv/share"] {
        refused(m1, &format!("volume backup {volume}"), &["no longer mounted"]);
        refused(m1, &format!("volume restore {volume} --force"), &["no longer mounted"]);
    }
}
