//! Prepares the host for the daemon: its directories, identity, logging and kernel limits.

pub(crate) mod data_mounts;
pub(crate) mod data_record;
pub(crate) mod data_version;
pub(crate) mod data_watch;
pub(crate) mod dir_lock;
pub(crate) mod dir_permissions;
pub(crate) mod heap;
pub(crate) mod identity;
mod logged_problems;
pub(crate) mod logging;
pub(crate) mod private_dirs;
pub(crate) mod systemd;

use std::fs;

pub(crate) use shoal_engine::host::{boot_id, name, random_bits, user};
pub(crate) use shoal_files::kernel_file::read_lossy;

/// Minimum values for limits that all containers share and whose defaults are too low: AIO slots,
/// inotify instances and epoll watches. The agent and the proxy stop serving if epoll watches run
/// out. The memory used is charged to the container.
const SYSCTL_MINIMUMS: [(&str, u64); 3] = [
    ("/proc/sys/fs/aio-max-nr", 1 << 20),
    ("/proc/sys/fs/inotify/max_user_instances", 8192),
    ("/proc/sys/fs/epoll/max_user_watches", 1 << 30),
];

/// Raises the shared sysctl limits that are below their minimum.
pub(crate) fn raise_sysctl_limits() {
    let mut failed = Vec::new();
    for (path, minimum) in SYSCTL_MINIMUMS {
        let now = fs::read_to_string(path).ok().and_then(|text| text.trim().parse().ok());
        if now.is_some_and(|now: u64| now < minimum)
            && fs::write(path, minimum.to_string()).is_err()
        {
            let key = path.trim_start_matches("/proc/sys/").replace('/', ".");
            failed.push(format!("{key}={minimum}"));
        }
    }
    let finding = (!failed.is_empty()).then(|| {
        shoal_findings::HostCheck::Kernel.note(
            "cannot raise limits that all containers share and may exhaust",
            format!("run `sysctl -w {}` on the host", failed.join(" ")),
        )
    });
    shoal_findings::set("sysctl-limits", finding);
}
