//! Benchmarks container start latency from request to exec, excluding images, networking and the
//! API.
//!
//! The baseline is a minimal prototype that creates the same kernel objects without a shim, log,
//! exit record or error reporting. Runs are interleaved, and medians are reported.

#![allow(unsafe_code)] // The prototype uses raw system calls.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

#[path = "../../../tests/src/bench_results.rs"]
#[allow(dead_code, unreachable_pub)] // Shared by all benchmarks.
mod bench_results;

use std::ffi::CString;
use std::fs::{self, File};
use std::io::Read;
use std::os::fd::FromRawFd;
use std::path::{Path, PathBuf};
use std::ptr::null;
use std::time::Instant;

use shoal_runtime::spec::{self, ContainerOptions};
use shoal_runtime::{CreateRequest, LogConfig, Rootfs, Runtime, RuntimeConfig};

use crate::bench_results::Figure;

const RUNS: usize = 60;
/// Number of BPF instructions in the default seccomp profile on x86_64.
const FILTER_LEN: usize = 500;

fn main() {
    shoal_runtime::run_if_shim();
    if !nix::unistd::geteuid().is_root() || !Path::new("/bin/busybox").exists() {
        return println!("start: needs root and busybox-static");
    }
    let dir = tempfile::tempdir().unwrap();
    let image = dir.path().join("image");
    for directory in ["bin", "proc", "sys", "dev", "etc", "tmp"] {
        fs::create_dir_all(image.join(directory)).unwrap();
    }
    fs::copy("/bin/busybox", image.join("bin/busybox")).unwrap();
    std::os::unix::fs::symlink("busybox", image.join("bin/true")).unwrap();
    let parent = format!("shoal-bench-{}", std::process::id());
    let config = RuntimeConfig { run_dir: dir.path().join("run"), cgroup_parent: parent.clone() };
    let runtime = Runtime::open(config).unwrap();
    let (mut own, mut bare) = (Vec::new(), Vec::new());
    for run in 0..RUNS {
        let layer = dir.path().join(format!("layer{run}"));
        own.push(time_runtime(&runtime, &image, &layer));
        bare.push(time_prototype(&image, &dir.path().join(format!("bare{run}")), &parent));
    }
    runtime.close();
    Figure::lower("", "container start in the runtime alone", "ms")
        .shoal(&own)
        .peer("bare system calls", &bare)
        .record();
    let median = |times: &mut Vec<f64>| {
        times.sort_by(f64::total_cmp);
        times[times.len() / 2]
    };
    let (own, bare) = (median(&mut own), median(&mut bare));
    println!("| figure | shoal | bare prototype | ratio | target |\n|---|---|---|---|---|");
    println!(
        "| request to exec in the process, ms | {own:.2} | {bare:.2} | {:.2} | <= 1.5 x |",
        own / bare
    );
}

fn time_runtime(runtime: &Runtime, image: &Path, layer: &Path) -> f64 {
    let (upper, work) = (layer.join("upper"), layer.join("work"));
    fs::create_dir_all(&upper).unwrap();
    fs::create_dir_all(&work).unwrap();
    let options = ContainerOptions {
        args: vec!["/bin/true".to_owned()],
        hostname: "bench".to_owned(),
        ..ContainerOptions::default()
    };
    let request = CreateRequest {
        spec: spec::build(options).unwrap(),
        rootfs: Rootfs::Overlay { lower: vec![image.to_owned()], upper, work, is_volatile: false },
        log: LogConfig { path: layer.join("log"), max_size: 1 << 20, max_files: 2 },
        user: String::new(),
        secret_env: None,
        held_socket: None,
        additional_groups: Vec::new(),
        capabilities: shoal_runtime::security::capability::set(&[], &[]).unwrap(),
        seccomp: shoal_runtime::Seccomp::Default,
        init: false,
        streams: shoal_runtime::Streams::default(),
        namespaces: shoal_runtime::Namespaces::default(),
        apparmor: shoal_runtime::AppArmor::default(),
        label: String::new(),
        cgroup_parent: String::new(),
        nested_in: None,
    };
    let started = Instant::now();
    runtime.create("bench", request).unwrap();
    runtime.start("bench").unwrap();
    let time = started.elapsed().as_secs_f64() * 1000.0;
    runtime.delete("bench").unwrap();
    time
}

/// Returns the cgroup v1 mount points and the cgroup v2 mount point, if any.
fn hierarchies() -> (Vec<PathBuf>, Option<PathBuf>) {
    let top = Path::new("/sys/fs/cgroup");
    if top.join("cgroup.controllers").exists() {
        return (Vec::new(), Some(top.to_owned()));
    }
    let all: Vec<PathBuf> = fs::read_dir(top).unwrap().map(|entry| entry.unwrap().path()).collect();
    let v2 = all.iter().find(|path| path.join("cgroup.controllers").exists()).cloned();
    let v1 = all.into_iter().filter(|path| path.join("tasks").exists() && !path.is_symlink());
    (v1.collect(), v2)
}

fn time_prototype(image: &Path, layer: &Path, parent: &str) -> f64 {
    let (upper, work, root) = (layer.join("upper"), layer.join("work"), layer.join("root"));
    for dir in [&upper, &work, &root] {
        fs::create_dir_all(dir).unwrap();
    }
    let (v1, v2) = hierarchies();
    let started = Instant::now();
    let group = |root: &Path| root.join(parent).join("bare");
    let groups: Vec<PathBuf> = v1.iter().chain(&v2).map(|root| group(root)).collect();
    for group in &groups {
        fs::create_dir_all(group).unwrap();
        for file in ["cpuset.cpus", "cpuset.mems"] {
            let above = group.parent().unwrap();
            let top = above.parent().unwrap().join(file);
            if top.exists()
                && fs::read_to_string(group.join(file)).is_ok_and(|t| t.trim().is_empty())
            {
                fs::write(above.join(file), fs::read(&top).unwrap()).unwrap();
                fs::write(group.join(file), fs::read(&top).unwrap()).unwrap();
            }
        }
    }
    let options = format!(
        "lowerdir={},upperdir={},workdir={}",
        image.display(),
        upper.display(),
        work.display()
    );
    let tasks: Vec<PathBuf> = v1.iter().map(|root| group(root).join("tasks")).collect();
    let v2 = v2.map(|root| File::open(group(&root)).unwrap());
    let mut pipe = [0; 2];
    // SAFETY: all arguments outlive the system calls. The process is single-threaded, so the child
    // can safely run until it execs or exits.
    let child = unsafe {
        assert_eq!(libc::pipe2(pipe.as_mut_ptr(), libc::O_CLOEXEC), 0);
        let mut args: libc::clone_args = std::mem::zeroed();
        args.flags = (libc::CLONE_NEWNS
            | libc::CLONE_NEWPID
            | libc::CLONE_NEWUTS
            | libc::CLONE_NEWIPC
            | libc::CLONE_NEWNET) as u64;
        args.exit_signal = libc::SIGCHLD as u64;
        if let Some(v2) = &v2 {
            args.flags |= 0x2_0000_0000;
            args.cgroup = std::os::fd::AsRawFd::as_raw_fd(v2) as u64;
        }
        let size = size_of::<libc::clone_args>();
        let child = libc::syscall(libc::SYS_clone3, &raw mut args, size);
        if child == 0 {
            run_container_child(&tasks, &root, &options);
        }
        libc::close(pipe[1]);
        assert!(child > 0);
        child as libc::pid_t
    };
    // SAFETY: the descriptor was just created and has no other owner. The write end closes on exec.
    let mut end = unsafe { File::from_raw_fd(pipe[0]) };
    let mut message = Vec::new();
    end.read_to_end(&mut message).unwrap();
    let time = started.elapsed().as_secs_f64() * 1000.0;
    let mut status = 0;
    // SAFETY: `child` is a child of this process, and `status` is valid for writes.
    unsafe { libc::waitpid(child, &raw mut status, 0) };
    assert_eq!(status, 0, "the prototype failed");
    for group in groups {
        fs::remove_dir(group).unwrap();
    }
    time
}

/// Sets up the container and executes `/bin/true`.
///
/// # Safety
///
/// Must be called in a child process that shares no memory with its parent.
unsafe fn run_container_child(tasks: &[PathBuf], root: &Path, options: &str) -> ! {
    let text = |text: &str| CString::new(text).unwrap();
    let mount = |source: &str, target: &Path, kind: &str, flags: libc::c_ulong, data: &str| {
        let target = text(target.to_str().unwrap());
        let (source, kind, data) = (text(source), text(kind), text(data));
        // SAFETY: all pointers are valid C strings.
        let done = unsafe {
            libc::mount(
                source.as_ptr(),
                target.as_ptr(),
                kind.as_ptr(),
                flags,
                data.as_ptr().cast(),
            )
        };
        assert_eq!(done, 0, "{source:?} {target:?}");
    };
    for file in tasks {
        fs::write(file, "0").unwrap();
    }
    let private = libc::MS_REC | libc::MS_PRIVATE;
    let plain = libc::MS_NOSUID | libc::MS_NOEXEC | libc::MS_NODEV;
    // SAFETY: all pointers are null or valid C strings.
    unsafe {
        libc::unshare(libc::CLONE_NEWCGROUP);
        libc::mount(null(), c"/".as_ptr(), null(), private, null());
        libc::sethostname(c"bench".as_ptr(), 5);
    }
    mount("overlay", root, "overlay", 0, options);
    mount("proc", &root.join("proc"), "proc", plain, "");
    mount("tmpfs", &root.join("dev"), "tmpfs", libc::MS_NOSUID, "mode=755");
    for dir in ["pts", "shm", "mqueue"] {
        fs::create_dir(root.join("dev").join(dir)).unwrap();
    }
    mount("devpts", &root.join("dev/pts"), "devpts", 0, "newinstance,ptmxmode=0666");
    mount("shm", &root.join("dev/shm"), "tmpfs", plain, "mode=1777");
    mount("mqueue", &root.join("dev/mqueue"), "mqueue", plain, "");
    mount("sysfs", &root.join("sys"), "sysfs", plain | libc::MS_RDONLY, "");
    for (name, minor) in [("null", 3), ("zero", 5), ("full", 7), ("random", 8), ("urandom", 9)] {
        let path = text(root.join("dev").join(name).to_str().unwrap());
        // SAFETY: `path` is a valid C string.
        unsafe { libc::mknod(path.as_ptr(), libc::S_IFCHR | 0o666, libc::makedev(1, minor)) };
    }
    let allow = libc::sock_filter { code: 0x06, jt: 0, jf: 0, k: 0x7fff_0000 };
    let mut filter = vec![libc::sock_filter { code: 0x20, jt: 0, jf: 0, k: 0 }; FILTER_LEN - 1];
    filter.push(allow);
    let program = libc::sock_fprog { len: FILTER_LEN as u16, filter: filter.as_mut_ptr() };
    let here = text(root.to_str().unwrap());
    let (name, end) = (c"/bin/true", null());
    let args = [name.as_ptr(), end];
    // SAFETY: the C strings and the BPF program outlive the calls.
    unsafe {
        assert_eq!(libc::chdir(here.as_ptr()), 0);
        assert_eq!(libc::syscall(libc::SYS_pivot_root, c".".as_ptr(), c".".as_ptr()), 0);
        libc::umount2(c".".as_ptr(), libc::MNT_DETACH);
        libc::syscall(libc::SYS_seccomp, 1, 0, &raw const program);
        libc::execve(name.as_ptr(), args.as_ptr(), &raw const end);
        libc::_exit(1)
    }
}
