//! Containers and helper processes under the packaged unit, on cgroup v2.

use shoal_tests::{SystemLab, until};

#[test]
#[ignore = "make acceptance"]
fn restart_and_crash_leave_no_process_in_the_unit() {
    let Some(lab) = SystemLab::new() else { return };
    let hosts = lab.cluster(1, 0);
    let host = &hosts[0];
    let agent = || host.sh("systemctl show --value -p MainPID shoal");
    for (port, restart) in
        [(8001, "systemctl restart shoal"), (8002, "systemctl kill -s KILL --kill-whom=main shoal")]
    {
        host.sh(&format!("ctl run -d --name c{port} -p {port}:80 busybox httpd -f -h /etc"));
        let before = agent();
        host.sh(restart);
        until("a new agent runs", agent, |pid| *pid != before && pid != "0");
        host.wait_for_agent();
        host.sh(&format!("ctl exec c{port} true; curl -fsS 127.0.0.1:{port}/hostname"));
    }
    let log = host.journal();
    assert!(!log.contains("left-over") && !log.contains("remains running"), "{log}");
    host.sh("dpkg -r shoal");
    assert_eq!(host.sh("find /sys/fs/cgroup -name 'shoal*'"), "");
}

#[test]
#[ignore = "make acceptance"]
fn backup_freezes_the_service_and_thaws_it_when_the_agent_dies() {
    let Some(lab) = SystemLab::new() else { return };
    let hosts = lab.cluster(1, 0);
    let host = &hosts[0];
    // On tmpfs, each pass compares all files, which makes the pause long enough to observe.
    host.write(
        "/srv/app/compose.yml",
        "services: {db: {image: busybox, command: sleep 1000, volumes: ['data:/data']}}
volumes:
  data:
    driver_opts: {type: none, o: bind, device: /srv/data}
    x-shoal-backup: {repository: /srv/backups, password_secret: key, max_pause: 10m}
secrets: {key: {file: password}}",
    );
    host.sh("cd /srv; mkdir data backups; mount -t tmpfs -o mode=755 tmpfs data
             (cd data; seq 5000 | xargs touch); echo a-long-password >app/password
             ctl stack deploy -f app/compose.yml app");
    let is_frozen = "grep -qs 'frozen 1' /sys/fs/cgroup/shoal/*/cgroup.events";
    let pause = format!("ctl volume backup app_data 2>&1 & until {is_frozen}; do kill -0 $!; done");
    let output = host.sh(&format!("{pause}; wait $!"));
    assert!(!output.contains("inconsistent"), "{output}");
    assert_ne!(host.try_sh(is_frozen).code, 0);

    // A restarted agent would thaw the service too.
    host.write("/etc/systemd/system/shoal.service.d/test.conf", "[Service]\nRestart=no\n");
    host.sh(&format!(
        "systemctl daemon-reload; pid=$(cat /run/shoal/agent.lock); {pause}; kill -9 $pid"
    ));
    until("the service resumes", || host.try_sh(is_frozen).code, |code| *code != 0);
}
