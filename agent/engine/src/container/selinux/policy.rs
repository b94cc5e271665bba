//! Queries the host's SELinux policy.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;

use anyhow::{anyhow, bail};

const SELINUXFS: &str = "/sys/fs/selinux";

/// Returns whether SELinux has a policy. Until then, all processes have the context `kernel`.
pub(super) fn is_enabled() -> bool {
    Path::new(SELINUXFS).join("enforce").exists() && own_context() != "kernel"
}

fn own_context() -> String {
    let own = fs::read_to_string("/proc/self/attr/current").unwrap_or_default();
    own.trim_end_matches(['\0', '\n']).to_owned()
}

/// Returns the content of `lxc_contexts`.
pub(super) fn container_defaults() -> Option<String> {
    let config = fs::read_to_string("/etc/selinux/config").ok()?;
    let policy = setting(&config, "SELINUXTYPE")?;
    fs::read_to_string(format!("/etc/selinux/{policy}/contexts/lxc_contexts")).ok()
}

/// Returns the value in a line of the form `name = "value"`.
pub(super) fn setting<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim().trim_matches('"'))
}

/// Checks that the policy defines a context.
pub(super) fn check(context: &str) -> anyhow::Result<()> {
    fs::write(Path::new(SELINUXFS).join("context"), context).map_err(|error| {
        anyhow!(
            "the SELinux policy of this host rejects {context}: {error}; correct the label options, \
             or install container-selinux"
        )
    })
}

/// Checks that the agent may start a process in `context`. The kernel would only report that the
/// command is not executable.
pub(super) fn check_transition(context: &str) -> anyhow::Result<()> {
    let own = &*own_context();
    if own != context && denies_transition(own, context) == Some(true) {
        let domain = own.split(':').nth(2).unwrap_or(own);
        bail!(
            "the SELinux policy does not let the agent ({domain}) start a process as {context}; \
             correct the label options, or prepare the node as described in docs/security/selinux.md"
        );
    }
    Ok(())
}

/// Asks the kernel for its decision, as security_compute_av(3) does.
fn denies_transition(from: &str, to: &str) -> Option<bool> {
    const PERMISSIVE_DOMAIN: u32 = 1;
    let dir = Path::new(SELINUXFS);
    let number = |name: &str| fs::read_to_string(dir.join(name)).ok()?.trim().parse::<u32>().ok();
    let query = format!("{from} {to} {}", number("class/process/index")?);
    let permission = 1_u32 << number("class/process/perms/transition")?.checked_sub(1)?;
    let mut access = File::options().read(true).write(true).open(dir.join("access")).ok()?;
    let mut answer = String::new();
    access.write_all(query.as_bytes()).and_then(|()| access.read_to_string(&mut answer)).ok()?;
    let field = |index: usize| u32::from_str_radix(answer.split(' ').nth(index)?, 16).ok();
    let (allowed, flags) = (field(0)?, field(5)?);
    Some(number("enforce")? == 1 && allowed & permission == 0 && flags & PERMISSIVE_DOMAIN == 0)
}
