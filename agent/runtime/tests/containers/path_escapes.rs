//! Regression tests for container escapes through paths and file descriptors that have affected
//! other container engines.

use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use shoal_runtime::spec::{self, ContainerOptions, Device};
use shoal_runtime::{AppArmor, Archive, CreateRequest, ExecRequest, Namespace, Seccomp};

use super::fixture::{Fixture, until};

const SECRET: &str = "of the host's";

/// Creates a secret file on the host and returns a relative path that reaches it from any host
/// directory.
fn secret(fixture: &Fixture) -> String {
    let path = fixture.dir.path().join("secret");
    fs::write(&path, SECRET).unwrap();
    format!("{}{}", "../".repeat(20), path.strip_prefix("/").unwrap().display())
}

fn shell(line: &str) -> Vec<String> {
    ["sh", "-c", line].map(str::to_owned).to_vec()
}

pub(super) fn exec(fixture: &Fixture, id: &str, cwd: &str, line: &str) -> (i32, String) {
    let request = ExecRequest {
        args: shell(line),
        cwd: cwd.to_owned(),
        timeout_ms: 10_000,
        max_output: 64 << 10,
        ..ExecRequest::default()
    };
    let result = fixture.runtime.exec(id, &request).unwrap();
    (result.exit_code, String::from_utf8_lossy(&result.output).into_owned())
}

/// Returns the error message of a container that is expected to fail to be created or started.
fn start_error(fixture: &Fixture, request: CreateRequest) -> String {
    let created = fixture.runtime.create("refused", request);
    let error = created.and_then(|_| fixture.runtime.start("refused"));
    let _ = fixture.runtime.delete("refused");
    error.expect_err("the container should be rejected").to_string()
}

/// CVE-2024-21626: the working directory refers to a leaked host file descriptor.
pub(super) fn rejects_host_fd_as_workdir(fixture: &Fixture) {
    let line = format!("cat {}", secret(fixture));
    let image = fixture.dir.path().join("image");
    for number in 3..40 {
        symlink(format!("/proc/self/fd/{number}"), image.join(format!("fd{number}"))).unwrap();
    }
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    for number in 3..40 {
        for cwd in [format!("/proc/self/fd/{number}"), format!("/fd{number}")] {
            let (code, output) = exec(fixture, "box", &cwd, &line);
            assert!(code == 126 && !output.contains(SECRET), "{cwd}: {code} {output}");
            let request = fixture.request("refused", &["sh", "-c", &line], |options| {
                options.cwd = cwd.clone().into();
            });
            assert!(start_error(fixture, request).contains("working directory"));
        }
    }
    // In the host's PID namespace, /proc/1/root is the host's root directory.
    let mut request = fixture.request("host", &["sleep", "1000"], |_| {});
    request.namespaces.pid = Namespace::Host;
    fixture.start("host", request);
    let (code, output) = exec(fixture, "host", "/proc/1/root", &line);
    assert!(code == 126 && !output.contains(SECRET), "{code} {output}");
}

pub(super) fn workdir_is_created_for_container_but_not_exec(fixture: &Fixture) {
    let request = fixture.request("box", &["sh", "-c", "pwd; sleep 60"], |options| {
        options.cwd = "/new/directory".into();
        options.read_only = true;
    });
    fixture.start("box", request);
    until("the working directory is printed", || fixture.output("box") == "/new/directory\n");
    let (code, output) = exec(fixture, "box", "/nowhere", "pwd");
    assert!(code == 126 && output.contains("no such directory"), "{code} {output}");
    assert_eq!(exec(fixture, "box", "relative", "pwd").0, 126);
    assert_eq!(
        exec(fixture, "box", "", "pwd; ls /nowhere"),
        (1, "/new/directory\nls: /nowhere: No such file or directory\n".to_owned())
    );
}

/// Checks that neither a created container's init nor an exec process holds a host file open.
pub(super) fn no_host_fds_leak_into_container(fixture: &Fixture) {
    let created = fixture.runtime.create("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    let pid = created.unwrap().pid;
    for entry in fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten() {
        let target = fs::read_link(entry.path()).unwrap().display().to_string();
        let harmless = ["pipe:", "socket:", "/dev/null"].iter().any(|own| target.starts_with(own));
        assert!(harmless, "unexpected open file in init: {target}");
    }
    fixture.runtime.start("box").unwrap();
    // A container could use its stdin to change the mode of the host's /dev/null.
    let mode = || fs::metadata("/dev/null").unwrap().mode() & 0o7777;
    let before = mode();
    exec(fixture, "box", "", "busybox chmod 1666 /proc/self/fd/0");
    fixture.sh("busybox chmod 1666 /proc/self/fd/0 /proc/kcore", |_| {});
    let after = mode();
    fs::set_permissions("/dev/null", fs::Permissions::from_mode(before)).unwrap();
    assert_eq!(after, before, "the host's /dev/null has changed");
}

/// CVE-2019-5736 and related attacks: a container can reach the runtime binary as /proc/1/exe but
/// must not be able to modify it.
pub(super) fn runtime_binary_cannot_be_modified(fixture: &Fixture) {
    let line = "busybox chmod 0 /proc/1/exe; (: > /proc/1/exe); echo done; sleep 1000";
    let mut request = fixture.request("box", &["sh", "-c", line], |_| {});
    request.init = true;
    let pid = fixture.runtime.create("box", request).unwrap().pid;
    fixture.runtime.start("box").unwrap();
    until("the attack has run", || fixture.output("box").contains("done"));
    // An ACL that grants nothing (acl(5)) would clear the permissions despite file seals.
    let entry = |tag: u8| [tag, 0, 0, 0, 0xff, 0xff, 0xff, 0xff];
    let list = [&[2, 0, 0, 0][..], &entry(1), &entry(4), &entry(0x20)].concat();
    let program = format!("/proc/{pid}/exe");
    let flags = rustix::fs::XattrFlags::empty();
    let set = rustix::fs::setxattr(program, "system.posix_acl_access", &list, flags);
    assert_eq!(set, Err(rustix::io::Errno::ROFS));
    // Start more containers than there are standby shims.
    for number in 0..4 {
        let id = format!("next{number}");
        fixture.start(&id, fixture.request(&id, &["sleep", "1000"], |_| {}));
    }
}

/// CVE-2019-19921, CVE-2023-27561: symlinks in the image redirect the /proc, /sys or /dev mount.
pub(super) fn rejects_symlinked_proc_sys_and_dev(fixture: &Fixture) {
    let image = fixture.dir.path().join("image");
    fs::create_dir(image.join("elsewhere")).unwrap();
    for name in ["proc", "sys", "dev"] {
        symlink("/elsewhere", image.join(name)).unwrap();
        let message = start_error(fixture, fixture.request(name, &["true"], |_| {}));
        assert!(message.contains(&format!("/{name}")) && message.contains("link"), "{message}");
        fs::remove_file(image.join(name)).unwrap();
    }
}

/// CVE-2019-16884: a mount over /proc makes the runtime's writes there ineffective.
pub(super) fn nothing_is_mounted_over_procfs(fixture: &Fixture) {
    let dir = fixture.dir.path().join("directory");
    fs::create_dir(&dir).unwrap();
    let file = dir.join("file");
    fs::write(&file, "replaced").unwrap();
    symlink("/proc/sys", fixture.dir.path().join("image/innocent")).unwrap();
    let with = |kind: &str, source: &Path, target: &str| {
        let mount = spec::mount(kind, source, Path::new(target), &["rw"]).unwrap();
        let line = "cat /proc/uptime";
        fixture.request("refused", &["sh", "-c", line], |options| options.mounts = vec![mount])
    };
    for target in ["/proc", "/proc/self/attr", "/proc/sys", "/innocent"] {
        for kind in ["bind", "tmpfs"] {
            let message = start_error(fixture, with(kind, &dir, target));
            assert!(message.contains(target), "{message}");
        }
    }
    // Overriding resource information files (lxcfs) and bind-mounting the host's procfs are
    // allowed.
    fixture.start("refused", with("bind", &file, "/proc/uptime"));
    fixture.wait("refused");
    assert_eq!(fixture.output("refused"), "replaced\n");
    fixture.runtime.delete("refused").unwrap();
    fixture.start("refused", with("bind", Path::new("/proc"), "/proc"));
    assert_eq!(fixture.wait("refused").code, 0);
}

/// CVE-2025-31133: paths are masked with a fake /dev/null from an image or volume.
pub(super) fn rejects_fake_dev_null(fixture: &Fixture) {
    let volume = fixture.dir.path().join("volume");
    fs::create_dir(&volume).unwrap();
    let request = || {
        let mount = spec::mount("bind", &volume, Path::new("/dev"), &["rw"]).unwrap();
        fixture.request("refused", &["cat", "/proc/kcore"], |options| options.mounts.push(mount))
    };
    symlink("/proc/sys/kernel/core_pattern", volume.join("null")).unwrap();
    assert!(start_error(fixture, request()).contains("/dev/null"));
    fs::remove_file(volume.join("null")).unwrap();
    fs::write(volume.join("null"), "writable").unwrap();
    assert!(start_error(fixture, request()).contains("/dev/null"));
}

/// CVE-2025-52565: a symlink in a volume must not redirect the /dev/console mount.
pub(super) fn rejects_symlinked_console(fixture: &Fixture) {
    let volume = fixture.dir.path().join("volume");
    fs::create_dir(&volume).unwrap();
    let request = || {
        let own = spec::mount("bind", &volume, Path::new("/dev"), &["rw"]).unwrap();
        let (kind, target) = ("devpts", Path::new("/dev/pts"));
        let terminals = spec::mount(kind, Path::new(kind), target, &["newinstance"]).unwrap();
        let line = "grep ' /dev/console ' /proc/self/mountinfo";
        let mut request = fixture.request("refused", &["sh", "-c", line], |options| {
            options.mounts = vec![own, terminals];
        });
        request.streams.terminal = true;
        request
    };
    symlink("../proc/sysrq-trigger", volume.join("console")).unwrap();
    let message = start_error(fixture, request());
    assert!(message.contains("/dev/console") && message.contains("link"), "{message}");
    fs::remove_file(volume.join("console")).unwrap();
    fixture.start("refused", request());
    assert_eq!(fixture.wait("refused").code, 0);
    let shown = fixture.output("refused");
    assert!(shown.contains(" - devpts "), "{shown}");
}

/// Exec reads files that the container may have replaced with FIFOs or endless devices.
pub(super) fn exec_does_not_block_on_special_files(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    let line = "cd /etc; rm passwd group; busybox mkfifo passwd; busybox ln -s /dev/zero group; \
                rm /dev/null; busybox mkfifo /dev/null; echo made";
    assert_eq!(exec(fixture, "box", "", line), (0, "made\n".to_owned()));
    assert_eq!(exec(fixture, "box", "", "cat; echo ended"), (0, "ended\n".to_owned()));
}

pub(super) fn honors_mount_propagation(fixture: &Fixture) {
    let shared = fixture.dir.path().join("shared");
    for dir in ["private", "slave", "shared"] {
        fs::create_dir_all(shared.join(dir)).unwrap();
    }
    let none = None::<&str>;
    let tmpfs = |at: &Path| mount(Some("t"), at, Some("tmpfs"), MsFlags::empty(), none).unwrap();
    tmpfs(&shared);
    mount(none, &shared, none, MsFlags::MS_SHARED, none).unwrap();
    fs::create_dir(shared.join("later")).unwrap();
    fs::create_dir(shared.join("inner")).unwrap();
    let start = |id: &str, propagation: &str| {
        let mut request =
            fixture.request(id, &["sleep", "1000"], |options: &mut ContainerOptions| {
                let bind =
                    spec::mount("bind", &shared, Path::new("/data"), &["rbind", propagation]);
                options.mounts = vec![bind.unwrap()];
            });
        request.capabilities =
            shoal_runtime::security::capability::set(&["ALL".to_owned()], &[]).unwrap();
        request.seccomp = Seccomp::Unconfined;
        request.apparmor = AppArmor::Unconfined;
        fixture.start(id, request);
    };
    for propagation in ["rprivate", "rslave", "rshared"] {
        start(propagation, propagation);
    }
    tmpfs(&shared.join("later"));
    fs::write(shared.join("later/mark"), "").unwrap();
    let sees = |id: &str| exec(fixture, id, "", "ls /data/later").1 == "mark\n";
    let seen = ["rprivate", "rslave", "rshared"].map(sees);
    let inner = "mount -t tmpfs x /data/inner && touch /data/inner/";
    let (slaves, _) = exec(fixture, "rslave", "", &format!("{inner}slave"));
    let (peers, _) = exec(fixture, "rshared", "", &format!("{inner}shared"));
    let found = fs::read_dir(shared.join("inner")).unwrap().flatten();
    let found: Vec<_> = found.map(|entry| entry.file_name()).collect();
    for id in ["rprivate", "rslave", "rshared"] {
        fixture.runtime.delete(id).unwrap();
    }
    // A nested mount, as created for an image's VOLUME or a secret.
    let nested = fixture.request("nested", &["true"], |options: &mut ContainerOptions| {
        let outer = spec::mount("bind", &shared, Path::new("/data"), &["rbind", "ro", "rshared"]);
        let inner = spec::mount("tmpfs", Path::new("tmpfs"), Path::new("/data/later"), &[]);
        options.mounts = vec![outer.unwrap(), inner.unwrap()];
    });
    let refused = fixture.runtime.create("nested", nested).map(drop);
    // A shared mount at a masked path in /sys.
    let masked = fixture.request("masked", &["true"], |options: &mut ContainerOptions| {
        options.mounts = vec![
            spec::mount("bind", &shared, Path::new("/sys/firmware"), &["rbind", "rshared"])
                .unwrap(),
        ];
    });
    let refused =
        refused.or_else(|error| fixture.runtime.create("masked", masked).map(drop).and(Err(error)));
    let is_covered = !shared.join("later/mark").exists();
    umount2(&shared, MntFlags::MNT_DETACH).unwrap();
    assert!(!is_covered && refused.unwrap_err().to_string().contains("within a shared mount"));
    assert_eq!(seen, [false, true, true], "propagation from host to containers");
    assert_eq!((slaves, peers), (0, 0));
    assert_eq!(found, ["shared"], "propagation from containers to host");
}

/// As in Docker, any container may create /dev/net/tun, but using it requires CAP_NET_ADMIN.
pub(super) fn tun_device_is_allowed(fixture: &Fixture) {
    let line =
        "busybox mkdir -p /dev/net && mknod /dev/net/tun c 10 200 && : < /dev/net/tun; echo $?";
    if !Path::new("/sys/class/misc/tun").exists() {
        return shoal_prereq::skip("this kernel has no tun device");
    }
    assert_eq!(fixture.sh(line, |_| {}).1, "0\n");
}

/// mknod is limited to allowed devices, because a local user on the host could open a device node
/// in the container's files.
pub(super) fn mknod_is_limited_to_allowed_devices(fixture: &Fixture) {
    let line = "mknod /tmp/null c 1 3 && : >/tmp/null && echo null; mknod /tmp/disk b 7 0 && echo disk; \
                mknod /tmp/log c 1 11 && echo log";
    let created = |id: &str, rules: &[&str]| {
        let request = fixture.request(id, &["sh", "-c", line], |options| {
            options.device_rules = rules.iter().map(|&rule| rule.to_owned()).collect();
        });
        fixture.start(id, request);
        fixture.wait(id);
        fixture.runtime.delete(id).unwrap();
        let output = fixture.output(id);
        let was_printed = |word: &&str| output.lines().any(|line| line == *word);
        ["null", "disk", "log"].into_iter().filter(was_printed).collect::<Vec<_>>()
    };
    assert_eq!(created("makes", &[]), ["null"]);
    // A read-only device rule also permits creating the node.
    assert_eq!(created("reads", &["b 7:* r"]), ["null", "disk"]);
}

/// Another container that shares the volume races to replace new device nodes with symlinks to a
/// host file.
pub(super) fn device_creation_resists_symlink_race(fixture: &Fixture) {
    secret(fixture);
    let secret = fixture.dir.path().join("secret");
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    let volume = fixture.dir.path().join("volume");
    fs::create_dir(&volume).unwrap();
    let device = |number: usize| volume.join(format!("device{number}"));
    let link = |number: usize| volume.join(format!("link{number}"));
    let devices = (0..100).map(|number| Device {
        path: Path::new("/volume").join(device(number).file_name().unwrap()),
        block: false,
        number: (1, 3),
        mode: 0o666,
        owner: (0, 0),
        access: "rwm".to_owned(),
    });
    let devices: Vec<Device> = devices.collect();
    for _ in 0..10 {
        (0..devices.len()).for_each(|number| symlink(&secret, link(number)).unwrap());
        let finished = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut next = 0;
                while next < devices.len() && !finished.load(Ordering::Relaxed) {
                    let found = fs::symlink_metadata(device(next));
                    if found.is_ok_and(|found| found.file_type().is_char_device()) {
                        fs::rename(link(next), device(next)).unwrap();
                        next += 1;
                    }
                }
            });
            let mount = spec::mount("bind", &volume, Path::new("/volume"), &["rw"]).unwrap();
            let request = fixture.request("box", &["true"], |options| {
                options.mounts.push(mount);
                options.devices.clone_from(&devices);
            });
            // Creation may succeed or fail.
            let _ = fixture.runtime.create("box", request);
            finished.store(true, Ordering::Relaxed);
        });
        let _ = fixture.runtime.delete("box");
        for entry in fs::read_dir(&volume).unwrap().flatten() {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    let mode = fs::metadata(&secret).unwrap().mode() & 0o777;
    assert_eq!(mode, 0o600, "the mode of the host file changed");
}

/// A container process can chroot, so /dev/shm must not be resolved through its root directory.
pub(super) fn shared_shm_ignores_chroot(fixture: &Fixture) {
    let host = fixture.dir.path().join("host");
    fs::create_dir(&host).unwrap();
    let line = format!(
        "touch /dev/shm/own; busybox mkdir -p /r/dev; busybox cp -a /bin /r; \
         busybox ln -s {} /r/dev/shm; exec chroot /r /bin/sleep 60",
        host.display()
    );
    fixture.start("first", fixture.request("first", &["sh", "-c", &line], |_| {}));
    let pid = fixture.runtime.processes("first")[0];
    let root = || fs::read_link(format!("/proc/{pid}/root")).unwrap();
    until("the process has called chroot", || root().ends_with("r"));
    let (code, output) = fixture.sh("ls /dev/shm; touch /dev/shm/marker", |request| {
        request.namespaces.ipc = Namespace::Container("first".to_owned());
    });
    assert_eq!((code, output.as_str()), (0, "own\n"));
    assert_eq!(exec(fixture, "first", "", "ls /dev/shm").1, "marker\nown\n");
    assert_eq!(fs::read_dir(&host).unwrap().count(), 0, "a file was written to the host");
}

/// The archive process is not subject to the container's device rules, and a file can be swapped
/// for a device during a copy.
pub(super) fn archive_process_cannot_open_devices(fixture: &Fixture) {
    let request = fixture.request("box", &["sleep", "1000"], |_| {});
    let rootfs = request.rootfs.clone();
    fixture.start("box", request);
    assert_eq!(exec(fixture, "box", "", "mknod /tmp/device c 1 3").0, 0);
    let archive = Archive::Pack { path: "/".into(), follow: false };
    // The archive process blocks because its output is never read.
    let stopped = || Err("it runs".to_owned());
    let origins = shoal_runtime::MountSources::default();
    let started = fixture.runtime.archive("box", &rootfs, stopped, &archive, &origins);
    let _process = fixture.tokio.block_on(started).unwrap();
    let own = format!("PPid:\t{}\n", std::process::id());
    let find = || {
        fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path()).find(|process| {
            let read = |name: &str| fs::read_to_string(process.join(name)).unwrap_or_default();
            read("cmdline").starts_with("shoal-files") && read("status").contains(&own)
        })
    };
    let device = || find().unwrap().join("root/tmp/device");
    until("the archive process has entered the container", || {
        find().is_some() && device().exists()
    });
    // The process briefly uses the container's unrestricted mounts before it reads any file.
    let is_denied = |error: std::io::Error| error.kind() == std::io::ErrorKind::PermissionDenied;
    until("opening the device is denied", || fs::File::open(device()).is_err_and(is_denied));
}

/// Procfs entries other than process directories are global, so `chmod` in a container would affect
/// the host.
pub(super) fn cannot_chmod_global_procfs_files(fixture: &Fixture) {
    fixture.start("box", fixture.request("box", &["sleep", "1000"], |_| {}));
    // Set each file's current mode, so that nothing changes even if chmod succeeds.
    let line = "for f in /proc/[!0-9]*; do [ -L $f ] || { chmod $(stat -c %a $f) $f 2>/dev/null && \
                echo $f; }; done; cat /proc/uptime >/dev/null && echo 7 >/proc/self/oom_score_adj";
    assert_eq!(exec(fixture, "box", "/", line), (0, String::new()));
}
