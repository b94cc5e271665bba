//! Decides which resource limits (setrlimit(2)) a deployer may set.

use shoal_proto::v1::Ulimit;

use super::{Denied, GrantKind, Policy};

/// Limits that are unlimited by default or concern only the container's own processes.
const UNRESTRICTED: [&str; 10] =
    ["core", "cpu", "data", "fsize", "locks", "nofile", "nproc", "rss", "rttime", "stack"];

/// The highest values that give no advantage over other containers or the host.
const CEILINGS: [(&str, i64); 5] = [
    // The kernel's defaults.
    ("memlock", 8 << 20),
    ("msgqueue", 819_200),
    ("rtprio", 0),
    // Higher values allow a negative nice value.
    ("nice", 20),
    // Pending signals count against the host's user with the same ID.
    ("sigpending", 1024),
];

impl Policy<'_> {
    /// Checks that `ulimits` raise no privilege. Unknown names need the `host` grant.
    pub(super) fn check_ulimits(&self, ulimits: &[Ulimit]) -> Result<(), Denied> {
        for Ulimit { name, soft, hard } in ulimits {
            let subject = match CEILINGS.iter().find(|(known, _)| known == name) {
                None if UNRESTRICTED.contains(&name.as_str()) => continue,
                None => format!("the unknown ulimit {name}"),
                // A negative value means unlimited.
                Some((_, max)) if [soft, hard].iter().all(|value| (0..=*max).contains(value)) => {
                    continue;
                }
                // The capability lifts this limit, so the limit adds nothing to it.
                Some(("memlock", _)) => {
                    if self.require_grant(GrantKind::Capability, "IPC_LOCK", "").is_ok() {
                        continue;
                    }
                    "a memlock ulimit above 8 MiB (remove it, and for Elasticsearch or OpenSearch \
                     set bootstrap.memory_lock=false; the narrower grant capability=IPC_LOCK also \
                     allows it)"
                        .to_owned()
                }
                Some((_, max)) => format!("the ulimit {name} above {max}"),
            };
            self.require_host(&subject)?;
        }
        Ok(())
    }
}
