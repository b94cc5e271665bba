//! Looks up local users and identifies the user behind a client process.

use std::fs;

use nix::unistd::{Uid, User};

/// Login UID of a process without a login session (proc_pid_loginuid(5)).
const UNSET_LOGIN_UID: u32 = u32::MAX;

/// Returns the user name for a UID, or the UID itself if it is unknown.
pub fn name(uid: u32) -> String {
    let text = super::read_lossy("/etc/passwd");
    let line = text.lines().find(|line| line.split(':').nth(2) == Some(&uid.to_string()));
    line.and_then(|line| line.split(':').next()).map_or_else(|| uid.to_string(), str::to_owned)
}

/// Returns whether a user, given by name or UID, has a login shell. Root is excluded because it is
/// already trusted.
pub(crate) fn can_log_in(user: &str) -> bool {
    let found = match user.parse() {
        Ok(number) => User::from_uid(Uid::from_raw(number)),
        Err(_) => User::from_name(user),
    };
    let is_login = |user: User| {
        let refuses = ["nologin", "false"].iter().any(|name| user.shell.ends_with(name));
        !user.uid.is_root() && !refuses
    };
    found.ok().flatten().is_some_and(is_login)
}

/// Describes the user of a process. After sudo or su, the kernel's login UID is included, as in
/// `alice as root`.
pub fn of_process(uid: u32, pid: Option<i32>) -> String {
    let login = pid.and_then(|pid| fs::read_to_string(format!("/proc/{pid}/loginuid")).ok());
    let login =
        login.and_then(|text| text.trim().parse().ok()).filter(|login| *login != UNSET_LOGIN_UID);
    match login {
        Some(login) if login != uid => format!("{} as {}", name(login), name(uid)),
        _ => name(uid),
    }
}
