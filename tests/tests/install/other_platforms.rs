//! Runs the cross-built agent in the virtual machines of scripts/platform-vm.sh.

#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};

use shoal_tests::{Output, Switch, TestCluster, serial_guard, skip, timeout_multiplier, until};

const ADDRESS: &str = "192.0.2.50";
/// Time for a machine to boot and run its script under emulation.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(480);
/// A shell command that serves the CPU's name over HTTP.
const SERVER: &str = "busybox uname -m >/index.html && exec busybox httpd -f -h /";

/// A virtual machine on a switch. It prints its console if the test fails.
struct Machine {
    qemu: Child,
    dir: tempfile::TempDir,
}

impl Machine {
    /// Boots a machine, and waits until `script` has succeeded in it.
    fn boot(switch: &Switch, platform: &str, script: &str) -> Self {
        let plug = "ip tuntap add tap0 mode tap && ip link set tap0 master br0 up";
        assert!(switch.command("sh").args(["-c", plug]).status().unwrap().success());
        let dir = tempfile::tempdir().unwrap();
        let script = format!(
            "set -ex\nmodprobe virtio_net\nip addr add {ADDRESS}/24 dev eth0\nip link set eth0 up\n\
             ip route add default via 192.0.2.2\nln -s /dev/console /tmp/agent.log\n\
             {script}\nsay finished\nsleep 900\n"
        );
        fs::write(dir.path().join("script"), script).unwrap();
        let console = File::create(dir.path().join("console")).unwrap();
        let mut qemu = switch.command(&repository_path("scripts/platform-vm.sh"));
        qemu.arg(platform).arg(dir.path()).stdout(console.try_clone().unwrap()).stderr(console);
        let mut machine = Self { qemu: qemu.spawn().unwrap(), dir };
        let deadline = Instant::now() + SCRIPT_TIMEOUT * timeout_multiplier();
        while !machine.console().contains("VM: finished") {
            assert!(machine.qemu.try_wait().unwrap().is_none(), "the script failed");
            assert!(Instant::now() < deadline, "the script timed out");
            std::thread::sleep(Duration::from_millis(200));
        }
        machine
    }

    fn console(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.path().join("console")).unwrap()).into_owned()
    }
}

impl Drop for Machine {
    #[allow(clippy::print_stderr)] // shows why the test failed
    fn drop(&mut self) {
        let _ = self.qemu.kill();
        let _ = self.qemu.wait();
        if std::thread::panicking() {
            eprintln!("console of the virtual machine:\n{}", self.console());
        }
    }
}

fn repository_path(path: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path).display().to_string()
}

fn wait_for_response(switch: &Switch, address: &str, cpu: &str) {
    let url = format!("http://{address}:8080/");
    let get = || Output::of(switch.command("curl").args(["-fsS", "-m", "5", &url]));
    until(&format!("{url} responds with {cpu}"), get, |output| output.stdout.trim() == cpu);
}

#[test]
#[ignore = "make acceptance"]
fn arm64_agent_publishes_a_port_with_16k_pages() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let script = format!(
        "grep -q 'KernelPageSize: *16 kB' /proc/self/smaps
        start
        ctl image import /tests/busybox.tar box
        ctl network create lan
        ctl run -d --name web --network lan --init -m 64m -v data:/data -p 8080:80 box busybox sh -c '{SERVER}'
        ctl exec web busybox grep 'Seccomp:.2' /proc/self/status
        ctl run --rm --network lan box busybox wget -qO- http://web/ | grep aarch64
        mkdir /tmp/app
        printf 'FROM box\\nRUN [\"busybox\", \"touch\", \"/built\"]' >/tmp/app/Dockerfile
        ctl build -q /tmp/app"
    );
    let switch = Switch::new();
    let _machine = Machine::boot(&switch, "arm64", &script);
    wait_for_response(&switch, ADDRESS, "aarch64");
}

#[test]
#[ignore = "make acceptance"]
fn debian_11_kernel_is_refused_with_the_reason() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let script = "ctl --version
        for flag in '' --check; do
            timeout 120 agent $flag >/tmp/output 2>&1 && exit 1
            cat /tmp/output
            grep -q 'Linux 5.10.* lacks the mount_setattr system call' /tmp/output
        done
        agent --end-containers
        test ! -e /var/lib/shoal";
    Machine::boot(&Switch::new(), "debian11", script);
}

#[test]
#[ignore = "make acceptance"]
#[cfg(target_arch = "x86_64")]
fn cluster_mixes_amd64_and_arm64() {
    let _permit = serial_guard();
    if skip() {
        return;
    }
    let cluster = TestCluster::start(1, 0);
    let manager = &cluster.managers[0];
    // An emulated node sends its heartbeats late.
    manager.must(&["cluster", "update", "--node-down-after", "5m"]);
    let (address, token) =
        (manager.host.address(), manager.must(&["cluster", "join-token", "worker", "-q"]));
    let join = format!(
        "agent --log warn --join {address} --token {} &\nuntil ctl images; do sleep 2; done",
        token.trim()
    );
    let _machine = Machine::boot(&cluster.switch, "arm64", &join);
    let has_joined = || cluster.nodes(manager).get("vm").is_some_and(|node| node.state == "READY");
    until("the arm64 node has joined", has_joined, |joined| *joined);

    let context = manager.dir().join("context");
    fs::create_dir(&context).unwrap();
    for (system, name) in [("debian11", "amd64"), ("arm64", "arm64")] {
        let busybox = repository_path(&format!("target/vm/{system}/usr/bin/busybox"));
        fs::copy(busybox, context.join(name)).unwrap();
    }
    let dockerfile = "FROM scratch\nARG TARGETARCH\nCOPY $TARGETARCH /bin/busybox\n";
    fs::write(context.join("Dockerfile"), dockerfile).unwrap();
    let deploy = |platforms: &str| {
        let shared = format!(
            "build: {{context: context, platforms: [{platforms}]}}, stop_grace_period: 0s, \
             command: [busybox, sh, -c, '{SERVER}']"
        );
        let text = format!(
            "services:\n  web: {{{shared}, ports: ['8080:80'], deploy: {{mode: global}}}}\n  \
             db: {{{shared}, volumes: ['data:/data']}}\nvolumes: {{data: {{}}}}\n"
        );
        let file = manager.file("app.yml", &text);
        manager.expect_exit(0, &["stack", "deploy", "-f", &file, "app"]).stderr
    };
    let move_volume = ["volume", "move", "app_data", "--to", "vm"];

    let messages = deploy("");
    assert!(messages.contains("app_web cannot run on node vm"), "{messages}");
    assert_eq!(Vec::from_iter(cluster.tasks_per_node(manager).into_keys()), ["m1"]);
    wait_for_response(&cluster.switch, ADDRESS, "x86_64");
    let refused = manager.ctl(&move_volume).stderr;
    assert!(refused.contains("cannot run an image for linux/amd64"), "{refused}");

    deploy("linux/amd64, linux/arm64");
    manager.must(&move_volume);
    manager.must(&["node", "update", "--availability", "drain", "m1"]);
    let tasks = || Vec::from_iter(cluster.tasks_per_node(manager));
    until("both services run on arm64", tasks, |tasks| *tasks == [("vm".to_owned(), 2)]);
    wait_for_response(&cluster.switch, address, "aarch64");
}
