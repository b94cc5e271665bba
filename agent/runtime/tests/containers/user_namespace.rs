//! Tests for containers in a user namespace.

use std::fs;
use std::io::IoSlice;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread;

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use shoal_runtime::spec;
use shoal_runtime::{CreateRequest, ExecMode, ExecRequest, IdRange, Namespaces};

use super::fixture::{Fixture, until};

const IDS: IdRange = IdRange { uid: 1_878_982_656, gid: 1_878_982_656, count: 65_536 };

fn remapped(request: &mut CreateRequest) {
    request.namespaces = Namespaces { user: Some(IDS), ..Namespaces::default() };
}

pub(super) fn root_is_unprivileged_on_host(fixture: &Fixture) {
    let (code, output) = fixture.sh(
        "id -u; cat /proc/self/uid_map /proc/self/gid_map; touch /made && ls -ln /made; \
         cat /proc/self/status; hostname; ls /sys/class/net; ls -ln /dev/null /tmp; \
         chroot / /bin/true && echo chroot",
        remapped,
    );
    assert_eq!(code, 0, "{output}");
    let map = "         0 1878982656      65536";
    assert!(output.starts_with(&format!("0\n{map}\n{map}\n")), "{output}");
    assert!(output.contains("CapEff:\t00000000a80425fb"), "{output}");
    assert!(output.contains("Seccomp:\t2"), "{output}");
    assert!(output.contains("boxed\nlo\n"), "{output}");
    assert!(output.contains("chroot"), "{output}");
    let owned = output.lines().filter(|line| line.contains("    1 0        0  ")).count();
    assert!(owned >= 2, "container root should own the files it creates: {output}");
    // Files are stored with container IDs, so the layer also works without a user namespace.
    let created = fixture.dir.path().join("layers/sh/upper/made");
    assert_eq!(fs::metadata(created).unwrap().uid(), 0);
}

/// A process in the parent namespace with the owner's UID has all capabilities in the user
/// namespace, and can exhaust the limits charged to that UID.
#[allow(unsafe_code)]
pub(super) fn namespace_owner_is_random(fixture: &Fixture) {
    let owners = ["box", "other"].map(|id| {
        let mut request = fixture.request(id, &["sleep", "1000"], |_| {});
        remapped(&mut request);
        let pid = fixture.runtime.create(id, request).unwrap().pid;
        fixture.runtime.start(id).unwrap();
        let namespace = fs::File::open(format!("/proc/{pid}/ns/user")).unwrap();
        let mut owner: libc::uid_t = 0;
        // SAFETY: NS_GET_OWNER_UID (ioctl_ns(2)) writes one uid_t to `owner`.
        let done = unsafe { libc::ioctl(namespace.as_raw_fd(), 0xb704, &raw mut owner) };
        let IdRange { uid: first, count, .. } = IdRange::NAMESPACE_OWNERS;
        assert!(done == 0 && (first..first + count).contains(&owner), "{owner}");
        assert!(
            !(IDS.uid..IDS.uid + IDS.count).contains(&owner),
            "owner {owner} is mapped into the container"
        );
        owner
    });
    // Fails by chance once in 16 million runs.
    assert_ne!(owners[0], owners[1]);
}

/// The kernel limits in-flight file descriptors per user, and another container could exhaust that
/// limit.
#[allow(unsafe_code)]
pub(super) fn tty_works_despite_inflight_fd_limit(fixture: &Fixture) {
    let others = thread::spawn(|| {
        // SAFETY: all arguments are integers. The raw system call affects only this thread
        // (setresuid(2), "Notes").
        let changed = unsafe { libc::syscall(libc::SYS_setresuid, IDS.uid, IDS.uid, IDS.uid) };
        assert_eq!(changed, 0);
        let file = fs::File::open("/dev/null").unwrap();
        let sent = [file.as_raw_fd(); 100];
        let mut held = Vec::new();
        for _ in 0..20 {
            let (here, there) = UnixStream::pair().unwrap();
            let (text, control_messages) =
                ([IoSlice::new(b"x")], [ControlMessage::ScmRights(&sent)]);
            let done =
                sendmsg::<()>(here.as_raw_fd(), &text, &control_messages, MsgFlags::empty(), None);
            held.push((here, there));
            if done.is_err() {
                break;
            }
        }
        held
    });
    let _held = others.join().unwrap();
    let terminal = |request: &mut CreateRequest| {
        remapped(request);
        request.streams.terminal = true;
    };
    let (code, output) = fixture.sh("test -t 0 && echo there", terminal);
    assert_eq!((code, output.trim_end()), (0, "there"));
}

pub(super) fn capabilities_are_confined_to_namespace(fixture: &Fixture) {
    // Bind-mount a file owned by host root without ID mapping.
    let secret = fixture.dir.path().join("secret");
    fs::write(&secret, "of the host's root").unwrap();
    fs::set_permissions(&secret, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let mut request = fixture.request("host", &["cat", "/secret"], |options| {
        let bind = spec::mount("bind", &secret, Path::new("/secret"), &["bind"]).unwrap();
        options.mounts.push(bind);
    });
    remapped(&mut request);
    fixture.start("host", request);
    assert_eq!(fixture.wait("host").code, 1);
    assert!(fixture.output("host").contains("Permission denied"), "{}", fixture.output("host"));

    // Even the full capability set applies only inside the container's namespaces.
    let all = |request: &mut CreateRequest| {
        remapped(request);
        let all = shoal_runtime::security::capability::set(&["ALL".to_owned()], &[]).unwrap();
        request.capabilities = all;
        request.seccomp = shoal_runtime::Seccomp::Unconfined;
    };
    let (code, output) = fixture.sh(
        "hostname changed && hostname; mount -t tmpfs x /tmp && echo mounted; \
         mknod /dev/mem0 c 1 1 || echo no device; echo 1 > /proc/sys/kernel/panic || echo no sysctl",
        all,
    );
    assert_eq!(code, 0, "{output}");
    for word in ["changed", "mounted", "no device", "no sysctl"] {
        assert!(output.contains(word), "{word}: {output}");
    }
}

pub(super) fn mount_points_are_created_without_host_privileges(fixture: &Fixture) {
    let (host, other) = (fixture.dir.path().join("hosts"), fixture.dir.path().join("other"));
    fs::create_dir(&host).unwrap();
    fs::create_dir(&other).unwrap();
    let attempt = |target: &str, cwd: &str| {
        let mut request = fixture.request("made", &["true"], |options| {
            let bind = |source: &Path, target: &str| {
                spec::mount("bind", source, Path::new(target), &["bind"]).unwrap()
            };
            options.mounts.extend([bind(&host, "/data"), bind(&other, target)]);
            options.cwd = cwd.into();
        });
        remapped(&mut request);
        let done = fixture.runtime.create("made", request).map(drop);
        let done = done.and_then(|()| fixture.runtime.start("made"));
        if done.is_ok() {
            fixture.wait("made");
        }
        let _ = fixture.runtime.delete("made");
        done.map_err(|error| error.to_string())
    };
    assert!(attempt("/data/place", "/").unwrap_err().contains("create it on the host first"));
    let _ = attempt("/other", "/data/cwd");
    assert_eq!(fs::read_dir(&host).unwrap().count(), 0);
    // Directories are created if the container's root user could create them itself.
    chown(&host, Some(IDS.uid), Some(IDS.gid)).unwrap();
    attempt("/data/place", "/data/cwd").unwrap();
    for created in ["place", "cwd"] {
        assert_eq!(fs::metadata(host.join(created)).unwrap().uid(), IDS.uid, "{created}");
    }
}

pub(super) fn volumes_are_id_mapped(fixture: &Fixture) {
    let volume = fixture.dir.path().join("volume");
    fs::create_dir(&volume).unwrap();
    chown(&volume, Some(33), Some(34)).unwrap();
    let mut request =
        fixture.request("web", &["sh", "-c", "ls -ldn /data; touch /data/x"], |options| {
            let options_of_mount = ["rbind", "rprivate", "idmap"];
            let mount = spec::mount("bind", &volume, Path::new("/data"), &options_of_mount);
            options.mounts.push(mount.unwrap());
        });
    remapped(&mut request);
    request.user = "web".to_owned();
    fixture.start("web", request);
    assert_eq!(fixture.wait("web").code, 0, "{}", fixture.output("web"));
    assert!(fixture.output("web").contains(" 33       34 "), "{}", fixture.output("web"));
    assert_eq!(fs::metadata(volume.join("x")).unwrap().uid(), 33);
}

pub(super) fn exec_joins_user_namespace(fixture: &Fixture) {
    let mut request = fixture.request("long", &["sleep", "1000"], |_| {});
    remapped(&mut request);
    request.streams.terminal = true;
    fixture.start("long", request);
    let exec = |terminal: bool, line: &str| {
        let request = ExecRequest {
            args: ["sh", "-c", line].map(str::to_owned).to_vec(),
            max_output: 64 << 10,
            terminal,
            mode: ExecMode::Collect,
            ..ExecRequest::default()
        };
        let result = fixture.runtime.exec("long", &request).unwrap();
        (result.exit_code, String::from_utf8(result.output).unwrap())
    };
    let (code, output) = exec(
        false,
        "id -u; cat /proc/self/uid_map; cat /proc/self/cgroup; \
         readlink /proc/self/ns/user; readlink /proc/1/ns/user; touch /x; ls -ln /x",
    );
    assert_eq!(code, 0, "{output}");
    assert!(output.starts_with("0\n         0 1878982656      65536\n"), "{output}");
    let links: Vec<&str> = output.lines().filter(|line| line.starts_with("user:")).collect();
    assert!(links.len() == 2 && links[0] == links[1], "{output}");
    assert!(!output.contains("/.."), "the exec should be in the container's cgroups: {output}");
    let (code, output) = exec(true, "test -t 0 && ls -ln /dev/console");
    assert!(code == 0 && output.contains(" 0 "), "{output}");
    fixture.runtime.signal("long", 9).unwrap();
    until("the container has exited", || {
        matches!(fixture.runtime.state("long"), Ok(shoal_runtime::ContainerState::Exited(_)))
    });
}
