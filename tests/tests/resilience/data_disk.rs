//! The data directory on a disk that is mounted late, missing or lost.

use shoal_tests::{System, SystemLab, until};

/// Delays the disk until the agent asks for it, so that the agent always comes first.
const UNTIL_AGENT_WAITS: &str =
    "until systemctl show -p StatusText shoal | grep -q Waiting; do sleep 0.1; done";

/// Adds `/srv/disk` to fstab. It appears when the script `delay` has finished.
fn add_disk(host: &System, mount_point: &str, options: &str, delay: &str) {
    let unit = format!(
        "[Unit]\nDefaultDependencies=no\nConflicts=shutdown.target\nBefore=shutdown.target\n\
         [Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=sh -c '{delay}'\n\
         ExecStop=sh -c 'pidof agent >/etc/running-at-unmount; true'\n"
    );
    host.write("/etc/systemd/system/disk.service", &unit);
    host.sh(&format!(
        "mkdir -p /srv/disk/shoal {mount_point}
         echo /srv/disk {mount_point} none bind,x-systemd.requires=disk.service,{options} >>/etc/fstab
         systemctl daemon-reload"
    ));
}

fn node_id(host: &System) -> String {
    host.wait_for_agent();
    until("the node is listed", || host.ctl(&["node", "ls", "-q"]).stdout, |id| !id.is_empty())
}

#[test]
#[ignore = "make acceptance"]
fn agent_waits_for_a_slow_network_disk() {
    check_late_mount("/var/lib/shoal", "_netdev", "sleep 3", "rmdir /srv/disk/shoal");
}

#[test]
#[ignore = "make acceptance"]
fn agent_waits_for_the_parent_of_a_configured_directory() {
    let configure = r#"sed -i '1i data-dir = "/mnt/my-disk/shoal"' /etc/shoal/agent.toml"#;
    check_late_mount("/mnt/my-disk", "nofail", UNTIL_AGENT_WAITS, configure);
}

#[test]
#[ignore = "make acceptance"]
fn agent_waits_for_the_target_of_a_symlink() {
    let link = "ln -s /mnt/my-disk/shoal /var/lib/shoal";
    check_late_mount("/mnt/my-disk", "_netdev,nofail", UNTIL_AGENT_WAITS, link);
}

/// Checks that the agent always starts after the mount and stops before it.
fn check_late_mount(mount_point: &str, options: &str, delay: &str, setup: &str) {
    let Some(lab) = SystemLab::new() else { return };
    let host = lab.boot(1);
    host.install();
    add_disk(&host, mount_point, options, delay);
    host.sh(setup);
    host.start_agent();
    assert_ne!(host.sh("find /srv/disk -name identity"), "", "the first start did not wait");
    let before = node_id(&host);
    host.import_images();
    // The container ignores SIGTERM, which keeps the agent busy during the shutdown.
    host.must(&["run", "-d", "--stop-timeout", "2", "busybox", "sleep", "1000"]);
    host.sh("systemctl restart shoal; systemctl daemon-reload");

    for reboot in [System::soft_reboot, System::reboot] {
        reboot(&host);
        assert_eq!(host.sh("cat /etc/running-at-unmount"), "", "{options}");
        assert_eq!(node_id(&host), before, "{options}");
        assert_eq!(host.sh("systemctl show --value -p NRestarts shoal"), "0");
        host.sh("ctl start $(ctl ps -aq)");
    }
}

#[test]
#[ignore = "make acceptance"]
fn failed_mount_is_retried() {
    let Some(lab) = SystemLab::new() else { return };
    let host = lab.boot(1);
    host.install();
    add_disk(&host, "/var/lib/shoal", "nofail", "test -e /run/attached");
    assert_ne!(host.try_sh("systemctl start shoal").code, 0);
    until("the log has the cause", || host.journal(), |log| log.contains("cannot mount /var/lib"));
    host.sh("rmdir /srv/disk/shoal; touch /run/attached");
    host.wait_for_agent();
    host.sh("test -e /srv/disk/identity");

    // A purge leaves the mount point, on which a new installation starts.
    host.sh("dpkg -P shoal; test ! -e /etc/shoal");
    host.install();
    host.start_agent();
}

#[test]
#[ignore = "make acceptance"]
fn worker_without_its_disk_never_joins_as_a_new_node() {
    let Some(lab) = SystemLab::new() else { return };
    let (managers, worker) = (lab.cluster(1, 0), lab.boot(2));
    let manager = &managers[0];
    worker.install();
    // systemd does not know this mount in advance.
    let mount = "mkdir -p /srv/disk /var/lib/shoal; mount --bind /srv/disk /var/lib/shoal";
    worker.sh(mount);
    worker.join(manager, "worker");
    worker.import_images();
    worker.must(&["run", "-d", "--name", "app", "busybox", "sleep", "1000"]);
    let (nodes, pid) = (manager.must(&["node", "ls", "-q"]), worker.sh("pidof sleep"));

    let remedy = "agent --forget-data-dir --data-dir /var/lib/shoal";
    worker.sh("umount --lazy /var/lib/shoal; systemctl start ssh");
    until("the agent refuses to start", || worker.journal(), |log| log.contains(remedy));
    let added = manager.ctl(&["node", "add", "ssh://root@192.0.2.2"]);
    assert!(added.code == 1 && added.stderr.contains(remedy), "{added:#?}");

    worker.sh(mount);
    worker.wait_for_agent();
    assert_eq!(worker.sh("ctl inspect -f '{{.State.Pid}}' app"), pid);
    assert_eq!(manager.must(&["node", "ls", "-q"]), nodes);

    // The disk is lost. Removing Shoal stops the containers and keeps the record.
    worker.sh("umount --lazy /var/lib/shoal; dpkg -r shoal");
    assert_eq!(worker.try_sh("pidof sleep").stdout, "");
    worker.install();
    assert_ne!(worker.try_sh("systemctl start shoal").code, 0);
    worker.sh(&format!("systemctl stop shoal; {remedy}"));
    manager.must(&["node", "add", "ssh://root@192.0.2.2", "--name", "replaced"]);
}

#[test]
#[ignore = "make acceptance"]
fn reset_and_restore_work_after_the_record_is_cleared() {
    let Some(lab) = SystemLab::new() else { return };
    let host = lab.boot(1);
    host.install();
    host.start_agent();
    let first = node_id(&host);
    host.sh("echo value | ctl secret create kept -");
    let key = host.sh("ctl backup key; ctl cluster backup /root/backup >&2");

    host.sh(r#"systemctl stop shoal; sed -i '1i data-dir = "/srv/typo"' /etc/shoal/agent.toml"#);
    let mistyped = host.try_sh("timeout 20 agent");
    assert!(mistyped.stderr.contains("data is in /var/lib/shoal"), "{mistyped:#?}");
    host.sh("sed -i 1d /etc/shoal/agent.toml");

    host.sh("cd /var/lib/shoal; rm -rf identity node raft ca");
    host.sh("agent --forget-data-dir; rmdir /etc/shoal/initialized; systemctl start shoal");
    assert_ne!(node_id(&host), first);

    host.sh("systemctl stop shoal; rm -rf /var/lib/shoal");
    let refused = host.try_sh("timeout 20 agent --restore /root/backup");
    assert!(refused.stderr.contains("--forget-data-dir"), "{refused:#?}");
    host.sh(&format!(
        "agent --forget-data-dir
         systemd-run -p Type=notify -E SHOAL_RECOVERY_KEY={key} agent --restore /root/backup"
    ));
    until("the state is back", || host.ctl(&["secret", "ls"]), |all| all.stdout.contains("kept"));
}

#[test]
#[ignore = "make acceptance"]
fn purge_stops_containers_gracefully_and_spares_mounted_volumes() {
    let Some(lab) = SystemLab::new() else { return };
    let hosts = lab.cluster(1, 0);
    hosts[0].sh("ctl volume create -o type=tmpfs -o device=tmpfs share
         ctl run -d -v share:/data --stop-signal USR1 busybox sh -c \
             'save() { sleep 1; touch /data/saved; exit; }; trap save USR1; sleep 1000 & wait'
         share=/var/lib/shoal/volumes/share/_data
         mount --bind $share /mnt; touch /mnt/kept
         dpkg -r shoal; test ! -e $share/kept; test -e /mnt/saved
         mount --bind /mnt $share
         dpkg -P shoal; test -e /mnt/kept");
}

#[test]
#[ignore = "make acceptance"]
fn purge_keeps_volumes_for_the_next_installation() {
    let Some(lab) = SystemLab::new() else { return };
    let host = &lab.cluster(1, 0)[0];
    host.sh("ctl run --rm -v db:/data busybox sh -c 'echo row >/data/table'");
    let purged = host.sh("dpkg -P shoal 2>&1; test ! -e /etc/shoal");
    assert!(purged.contains("rm -rf /var/lib/shoal"), "{purged}");
    assert_eq!(host.sh("ls -A /var/lib/shoal | xargs"), "format volumes");

    host.install();
    host.start_agent();
    host.import_images();
    assert_eq!(host.sh("ctl run --rm -v db:/data busybox cat /data/table"), "row");
    host.sh("ctl volume rm db; dpkg -P shoal; test ! -e /var/lib/shoal");
}

#[test]
#[ignore = "make acceptance"]
fn containers_start_after_the_late_mount_of_a_host_path_and_stop_before_it() {
    let Some(lab) = SystemLab::new() else { return };
    let hosts = lab.cluster(1, 0);
    let host = &hosts[0];
    let until_task_waits = "until test -e /run/attached || ctl service ps --no-trunc db | \
                            grep -q be.mounted; do sleep 0.5; done";
    add_disk(host, "/mnt/data", "nofail", until_task_waits);
    host.sh("touch /run/attached; systemctl start /mnt/data
         mkdir /mnt/data/{db,volume}; touch /mnt/data/{,db/,volume/}file
         ctl volume create -o type=none -o o=bind -o device=/mnt/data/volume backed
         run='busybox tail -f /data/file' create='ctl service create --stop-grace-period 2s'
         $create --name db --mount type=bind,source=/mnt/data/db,target=/data $run
         $create --name app --mount type=volume,source=backed,target=/data $run
         ctl run -d --name reader --restart always --stop-timeout 2 -v /mnt/data:/data:ro $run");

    host.reboot();
    assert_eq!(host.sh("cat /etc/running-at-unmount"), "");
    host.wait_for_agent();
    until("all containers run", || host.sh("pidof tail | wc -w || true"), |count| count == "3");
    assert_eq!(host.sh("ctl inspect -f '{{.RestartCount}}' reader"), "0");
    let tasks = host.sh("ctl service ps db; ctl service ps app");
    assert!(!tasks.contains("Rejected") && !tasks.contains("Failed"), "{tasks}");
    until("no alert remains", || host.ctl(&["status"]), |status| status.code == 0);

    // The mount fails at the next boot, and is repaired later.
    let fault = "[Service]\nExecStartPre=test -e /run/attached\n";
    host.write("/etc/systemd/system/disk.service.d/fault.conf", fault);
    host.reboot();
    let tasks = || host.ctl(&["service", "ps", "--no-trunc", "db"]).stdout;
    until("the task waits", tasks, |tasks| tasks.contains("waiting for /mnt/data"));
    let refused = host.try_sh("ctl run --rm -v /mnt/data/www:/data:ro busybox true");
    assert!(refused.stderr.contains("/mnt/data is not mounted"), "{refused:#?}");
    assert_eq!(host.sh("ls /mnt/data"), "");
    host.sh("touch /run/attached; systemctl start /mnt/data");
    until("all containers run", || host.sh("pidof tail | wc -w || true"), |count| count == "3");
    assert_eq!(host.sh("ctl inspect -f '{{.RestartCount}}' reader"), "0");
}
