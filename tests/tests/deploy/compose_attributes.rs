//! Tests that compose attributes take effect in the container, including those that Swarm ignores.

use std::fs;
use std::path::Path;

use serde_json::Value;
use shoal_tests::cgroup::{is_v2, limit, reserves_memory};
use shoal_tests::{Agent, CdiFile, TestCluster, serial_guard, skip, until};

fn start() -> Agent {
    let agent = Agent::start();
    agent.import_busybox();
    agent
}

/// Returns the host PID of a service's first task.
fn pid(agent: &Agent, stack: &str, service: &str) -> u64 {
    let name = format!("{stack}_{service}.1");
    let running = agent.running(stack);
    let task = running.iter().find(|(_, _, own)| *own == name);
    task.unwrap_or_else(|| panic!("{name} is not running: {running:?}")).1
}

#[test]
fn limits_apply_even_above_node_capacity() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let parent = ParentCgroup(format!("shoal-test-{}", std::process::id()));
    let (agent, group) = (start(), &parent.0);
    let file = agent.file(
        "app.yml",
        &format!(
            "services:
  app:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    mem_limit: 64m
    memswap_limit: 96m
    mem_reservation: 32m
    mem_swappiness: 10
    cpus: 64
    cpu_shares: 512
    cpuset: '0'
    pids_limit: 50
    oom_score_adj: 500
    oom_kill_disable: true
    cgroup_parent: /{group}
"
        ),
    );
    agent.must(&["stack", "deploy", "-f", &file, "app"]);
    let pid = pid(&agent, "app", "app");
    let own = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    assert!(own.lines().any(|line| line.contains(&format!(":/{group}/"))), "{own}");
    let swap = if is_v2() { "33554432" } else { "100663296" };
    let quota = if is_v2() { "6400000 100000" } else { "6400000" };
    for (controller, v1, v2, expected) in [
        ("memory", "memory.limit_in_bytes", "memory.max", "67108864"),
        ("memory", "memory.memsw.limit_in_bytes", "memory.swap.max", swap),
        ("cpu", "cpu.cfs_quota_us", "cpu.max", quota),
        ("cpuset", "cpuset.cpus", "cpuset.cpus", "0"),
        ("pids", "pids.max", "pids.max", "50"),
    ] {
        assert_eq!(limit(pid, controller, v1, v2), expected, "{v1}");
    }
    if reserves_memory() {
        assert_eq!(limit(pid, "memory", "memory.soft_limit_in_bytes", "memory.low"), "33554432");
    }
    if is_v2() {
        assert_eq!(limit(pid, "memory", "", "../memory.low"), "33554432");
    } else {
        assert_eq!(limit(pid, "memory", "memory.swappiness", ""), "10");
        assert_eq!(limit(pid, "cpu", "cpu.shares", ""), "512");
        assert!(limit(pid, "memory", "memory.oom_control", "").contains("oom_kill_disable 1"));
    }
    assert_eq!(fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap(), "500\n");
    agent.must(&["stack", "rm", "app"]);
}

/// A user-specified parent cgroup. The agent does not remove it, so this guard does on drop.
struct ParentCgroup(String);

impl Drop for ParentCgroup {
    fn drop(&mut self) {
        for root in fs::read_dir("/sys/fs/cgroup").unwrap().flatten() {
            shoal_tests::remove_cgroup(&root.path().join(&self.0));
        }
        shoal_tests::remove_cgroup(&Path::new("/sys/fs/cgroup").join(&self.0));
    }
}

fn two_devices() -> CdiFile {
    let text = "cdiVersion: 0.6.0\nkind: test.shoal/tpu\ndevices:\n".to_owned();
    let device = |name: &str, path: &str| {
        format!(
            "- name: '{name}'\n  containerEdits: {{env: [TPU{name}=1], deviceNodes: [{{path: /dev/tpu{name}, \
             hostPath: {path}}}]}}\n"
        )
    };
    CdiFile::new(&(text + &device("0", "/dev/zero") + &device("1", "/dev/full")))
}

#[test]
fn applies_device_privilege_and_network_attributes() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let devices = two_devices();
    let text = "
x-usual: &usual {image: busybox, command: sleep 1000, stop_grace_period: 0s}
services:
  device:
    <<: *usual
    devices: ['/dev/fuse:/dev/nothing:r', 'test.shoal/tpu=1']
    device_cgroup_rules: ['c 1:11 rw']
    deploy: {resources: {reservations: {devices: [{capabilities: [tpu], count: 1}]}}}
  all:
    <<: *usual
    privileged: true
    ipc: host
    uts: host
    pid: host
    cgroup: host
    userns_mode: host
  open:
    <<: *usual
    security_opt: ['seccomp:unconfined', 'systempaths=unconfined']
    tty: true
    stdin_open: true
    logging: {driver: json-file, options: {max-size: 10m, max-file: '3'}}
    attach: false
    runtime: runc
    pull_policy: never
    annotations: {a.b/c: d}
  named:
    <<: *usual
    hostname: box
    domainname: example.test
    mac_address: 02:42:ac:11:00:99
    links: ['open:other']
    networks:
      default: {priority: 5, interface_name: front0, link_local_ips: [169.254.7.7]}
      back:
        gw_priority: 1
        driver_opts: {com.docker.network.endpoint.sysctls: net.ipv4.conf.IFNAME.log_martians=1}
networks: {back: {}}
";
    let file = agent.file("app.yml", text);
    agent.must(&["stack", "deploy", "-f", &file, "app"]);
    let exec_in = |service: &str, command: &str| {
        agent.must(&["exec", &format!("app_{service}.1"), "sh", "-c", command])
    };
    assert_eq!(
        exec_in("device", "echo $TPU0$TPU1; : </dev/nothing && ls /dev/tpu0 /dev/tpu1"),
        "11\n/dev/tpu0\n/dev/tpu1\n"
    );
    exec_in("device", "mknod /tmp/kmsg c 1 11 && exec 3>/tmp/kmsg");
    let refused = agent.ctl(&["exec", "app_device.1", "sh", "-c", ": >/dev/nothing"]);
    assert_ne!(refused.code, 0, "the device should be read-only");
    let own =
        |kind: &str| fs::read_link(format!("/proc/self/ns/{kind}")).unwrap().display().to_string();
    for kind in ["ipc", "uts", "pid", "cgroup", "user"] {
        let shown = exec_in("all", &format!("readlink /proc/self/ns/{kind}"));
        assert_eq!(shown.trim(), own(kind), "{kind}");
    }
    exec_in("all", "mount -t tmpfs x /tmp");
    assert_eq!(exec_in("open", "grep Seccomp: /proc/self/status"), "Seccomp:\t0\n");
    assert!(exec_in("open", "readlink /proc/1/fd/0").contains("/dev/pts/"));
    let shown = agent.must(&["inspect", "--format", "api", "app_open.1"]);
    assert!(shown.contains("\"a.b/c\""), "{shown}");
    assert_eq!(
        exec_in("named", "hostname; cat /proc/sys/kernel/domainname"),
        "box\nexample.test\n"
    );
    let interfaces =
        exec_in("named", "ls /sys/class/net; cat /sys/class/net/front0/address; ip -4 a");
    assert!(interfaces.starts_with("eth0\nfront0\nlo\n02:42:ac:11:00:99\n"), "{interfaces}");
    assert!(interfaces.contains("169.254.7.7"), "{interfaces}");
    assert_eq!(exec_in("named", "cat /proc/sys/net/ipv4/conf/eth0/log_martians"), "1\n");
    assert!(
        exec_in("named", "ip route").contains("dev eth0"),
        "the default route should use the back network"
    );
    let default = exec_in("named", "ip route | grep default");
    assert!(default.contains("eth0"), "{default}");
    assert_eq!(
        exec_in("named", "nslookup -type=a other | tail -n +3"),
        exec_in("named", "nslookup -type=a open | tail -n +3 | sed s/open/other/"),
    );
    let elsewhere = agent.ctl(&["exec", "app_open.1", "nslookup", "-type=a", "other"]);
    assert_ne!(elsewhere.code, 0, "{elsewhere:#?}");
    drop(devices);
}

#[test]
fn runs_post_start_and_pre_stop_hooks() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let hook_dir = agent.dir().join("told");
    fs::create_dir(&hook_dir).unwrap();
    let text = |after: &str| {
        format!(
            "services:
  app:
    image: busybox
    command: sh -c 'trap \"echo stopped >>/told/all; exit\" TERM; while :; do sleep 0.2; done'
    volumes: ['{}:/told']
    environment: {{OWN: own}}
    user: '1'
    post_start:
      - {{command: {after}, user: root, environment: [MORE=more], working_dir: /told}}
    pre_stop:
      - {{command: [sh, -c, 'echo before >>/told/all'], user: root, privileged: true}}
",
            hook_dir.display()
        )
    };
    fs::set_permissions(&hook_dir, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
    let file =
        agent.file("app.yml", &text("[sh, -c, 'umask 0; echo $$OWN $$MORE $$(id -u) >all']"));
    agent.must(&["stack", "deploy", "-f", &file, "app"]);
    let all = || fs::read_to_string(hook_dir.join("all")).unwrap();
    assert_eq!(
        all(),
        "own more 0\n",
        "post_start should finish before the task is reported running"
    );
    agent.must(&["stack", "rm", "app"]);
    assert_eq!(all(), "own more 0\nbefore\nstopped\n");
    let file = agent.file("app.yml", &text("[sh, -c, 'echo no luck; exit 3']"));
    let failed = agent.ctl(&["stack", "deploy", "-f", &file, "app"]);
    assert!(failed.code != 0 && failed.stderr.contains("no luck"), "{failed:#?}");
}

#[test]
fn runs_pre_start_hooks_once_for_each_version() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let hook_dir = agent.dir().join("told");
    fs::create_dir(&hook_dir).unwrap();
    let deploy = |second: &str| {
        let text = format!(
            "services:
  app:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    volumes: ['{}:/told']
    environment: {{OWN: own}}
    post_start: [{{command: [sh, -c, 'echo app >>/told/all']}}]
    pre_start:
      - {{command: [sh, -c, 'echo $$OWN $$MORE >>all'], environment: [MORE=more], working_dir: /told}}
      - {{command: [sh, -c, '{second}']}}
",
            hook_dir.display()
        );
        agent.ctl(&["stack", "deploy", "-f", &agent.file("app.yml", &text), "app"])
    };
    let all = || fs::read_to_string(hook_dir.join("all")).unwrap();

    for _ in 0..2 {
        let deployed = deploy("echo second >>/told/all");
        assert_eq!(deployed.code, 0, "{deployed:#?}");
        assert_eq!(all(), "own more\nsecond\napp\n");
    }

    let failed = deploy("echo no luck; exit 3");
    assert!(failed.code != 0 && failed.stderr.contains("no luck"), "{failed:#?}");
    assert!(all().starts_with("own more\nsecond\napp\nown more\n"), "{}", all());
}

#[test]
fn pre_start_hook_hands_populated_volumes_to_a_hardened_service() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let agent = start();
    let dockerfile = "FROM busybox\nRUN mkdir /empty /full && echo seed >/full/seed\n";
    let context = agent.dir().join("context");
    fs::create_dir(&context).unwrap();
    fs::write(context.join("Dockerfile"), dockerfile).unwrap();
    agent.must(&["build", "-t", "app", context.to_str().unwrap()]);

    let file = agent.file(
        "app.yml",
        "services:
  app:
    image: app
    command: sleep 1000
    stop_grace_period: 0s
    user: '1000:1000'
    cap_drop: [ALL]
    volumes: ['empty:/empty', 'full:/full']
    pre_start:
      - {image: busybox, user: root, command: 'chown -R 1000:1000 /empty /full'}
      - {command: 'true'}
volumes: {empty: {}, full: {}}
",
    );
    agent.must(&["stack", "deploy", "-f", &file, "app"]);

    let write = "touch /empty/new /full/new && grep seed /full/seed && echo more >>/full/seed";
    agent.must(&["exec", "app_app", "sh", "-c", write]);
}

/// Returns the node ID and task ID if the service has exactly one running task.
fn placement(agent: &Agent, service: &str) -> Option<(String, String)> {
    let shown = agent.ctl(&["service", "ps", service, "--format", "api"]).stdout;
    let tasks: Value = serde_json::from_str(&shown).unwrap_or_default();
    let mut running = tasks.as_array()?.iter().filter(|task| {
        task["status"]["state"] == "TASK_STATE_RUNNING"
            && task["desiredState"] == "TASK_STATE_RUNNING"
    });
    let task = running.next()?;
    let text = |name: &str| task[name].as_str().unwrap_or_default().to_owned();
    running.next().is_none().then(|| (text("nodeId"), text("id")))
}

#[test]
fn namespace_sharers_are_colocated_and_recreated_with_owner() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 2);
    let manager = &cluster.managers[0];
    let file = manager.file(
        "app.yml",
        "services:
  vpn:
    image: busybox
    command: sh -c 'echo vpn > /tmp/index.html; exec httpd -f -p 80 -h /tmp'
    container_name: tunnel
    ports: ['8111:80']
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.hostname == w2]}}
  app:
    image: busybox
    network_mode: service:vpn
    command: sh -c 'while sleep 0.2; do wget -qO- http://127.0.0.1/ || echo ALONE; done'
    stop_grace_period: 0s
    depends_on: {vpn: {condition: service_started, restart: true}}
  beside:
    image: busybox
    network_mode: container:tunnel
    pid: service:vpn
    ipc: service:vpn
    command: sleep 1000
    stop_grace_period: 0s
",
    );
    manager.must(&["stack", "deploy", "-f", &file, "t11"]);
    let services = ["t11_vpn", "t11_app", "t11_beside"];
    let placements = || services.map(|service| placement(manager, service));
    let together = |placements: &[Option<(String, String)>; 3]| {
        let nodes: Vec<_> = placements.iter().flatten().map(|(node, _)| node).collect();
        nodes.len() == 3 && nodes.iter().all(|node| *node == nodes[0])
    };
    let before = placements();
    assert!(together(&before), "{before:?}");
    let last_log_line = || manager.must(&["service", "logs", "--tail", "1", "t11_app"]);
    until("app shares the network namespace of vpn", last_log_line, |line| line.contains("vpn"));
    manager.must(&["service", "update", "-q", "--force", "t11_vpn"]);
    let is_recreated = |now: &[Option<(String, String)>; 3]| {
        together(now) && now.iter().zip(&before).all(|(now, before)| now != before)
    };
    until("all three tasks are recreated", placements, is_recreated);
    until("app shares the network namespace of the new vpn task", last_log_line, |line| {
        line.contains("vpn")
    });
    let failures = manager.must(&["service", "logs", "t11_app"]).matches("ALONE").count();
    assert!(failures < 25, "vpn was unreachable for {failures} attempts");
    manager.must(&["stack", "rm", "t11"]);
}
