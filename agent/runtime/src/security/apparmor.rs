//! Loads the default AppArmor profile, which confines containers that do not specify one.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use crate::container_types::AppArmor;

const NAME: &str = "shoal-default";
const PROFILE: &str = include_str!("apparmor/profile");
/// Locations of the tool that compiles and loads profiles. The kernel accepts only compiled
/// profiles, and every distribution that enables AppArmor ships the tool.
const PARSERS: [&str; 2] = ["/usr/sbin/apparmor_parser", "/sbin/apparmor_parser"];
const LOADED: &str = "/sys/kernel/security/apparmor/profiles";

static IS_LOADED: OnceLock<bool> = OnceLock::new();

/// Returns whether the host has AppArmor, but the default profile cannot be loaded. Loads nothing.
pub fn is_apparmor_unusable() -> bool {
    let has_parser = || PARSERS.iter().any(|path| Path::new(path).exists());
    is_enabled() && !IS_LOADED.get().copied().unwrap_or_else(has_parser)
}

/// Returns the name of the profile for a container, or an empty string if it is unconfined.
pub(crate) fn profile(requested: AppArmor) -> String {
    match requested {
        AppArmor::Default if is_default_loaded() => NAME.to_owned(),
        AppArmor::Default | AppArmor::Unconfined => String::new(),
        AppArmor::Profile(name) => name,
    }
}

/// Loads the default profile once per agent run, replacing any older version, and returns whether
/// it is available. Loading takes tens of milliseconds, so [`crate::Runtime::open`] starts it
/// early.
pub(crate) fn is_default_loaded() -> bool {
    *IS_LOADED.get_or_init(|| {
        if !is_enabled() {
            return false;
        }
        match load() {
            Ok(()) => true,
            Err(error) => {
                let loaded = fs::read_to_string(LOADED).unwrap_or_default();
                let loaded = loaded.lines().any(|line| line.split(' ').next() == Some(NAME));
                let instead = if loaded { "the previously loaded profile confines" } else { "no profile confines" };
                tracing::warn!(%error, "cannot load the default AppArmor profile; {instead} containers");
                loaded
            }
        }
    })
}

pub(crate) fn is_enabled() -> bool {
    fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|text| text.starts_with(b"Y"))
}

fn load() -> io::Result<()> {
    let parser = PARSERS.into_iter().find(|path| Path::new(path).exists()).ok_or_else(|| {
        io::Error::other("apparmor_parser not found; install the apparmor package")
    })?;
    // The label looks like "shoal-agent (enforce)" or "unconfined".
    let current = fs::read_to_string("/proc/self/attr/current").unwrap_or_default();
    let current = current.trim_end_matches(['\n', '\0']);
    let current = current.rsplit_once(" (").map_or(current, |(label, _mode)| label);
    let current = if current.is_empty() { "unconfined" } else { current };
    // Skip the cache, whose directory may be read-only.
    let mut command = Command::new(parser);
    command.args(["--replace", "--skip-cache"]).stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // If the parser stops reading, its stderr explains why.
        let _ = input.write_all(render_profile(current).as_bytes());
    }
    let output = child.wait_with_output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}

/// Renders the profile for an agent with the given label. Pins ABI 3.0, because in later ABIs
/// `network` excludes Unix sockets.
fn render_profile(agent: &str) -> String {
    let abi = "abi/3.0";
    let known = Path::new("/etc/apparmor.d").join(abi).exists();
    let head = if known { format!("abi <{abi}>,\n") } else { String::new() };
    head + &PROFILE.replace("@AGENT@", &format!("{agent:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel does not need AppArmor.
    #[test]
    fn the_profile_can_be_compiled() {
        if shoal_prereq::lacks_program("apparmor_parser") {
            return;
        }
        for agent in ["unconfined", "/usr/bin/shoal agent"] {
            let mut command = Command::new(shoal_prereq::program("apparmor_parser"));
            command.args(["--skip-kernel-load", "--skip-cache", "--stdout"]);
            let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = command.spawn().unwrap();
            child.stdin.take().unwrap().write_all(render_profile(agent).as_bytes()).unwrap();
            let output = child.wait_with_output().unwrap();
            assert!(output.status.success() && !output.stdout.is_empty(), "{agent}");
        }
    }
}
