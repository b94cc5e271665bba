//! Parses Docker-compatible `--security-opt` values.

use std::path::Path;

use anyhow::bail;
use shoal_runtime::{AppArmor, Seccomp};

/// Parsed security options.
#[derive(Debug, Default)]
pub(super) struct Security {
    pub(super) seccomp: Seccomp,
    pub(super) no_new_privileges: bool,
    pub(super) apparmor: AppArmor,
    pub(super) unconfined_paths: bool,
}

/// Parses a list of security options.
///
/// # Errors
///
/// Returns an error if an option is unknown or unsupported on this host.
pub(super) fn parse(options: &[String]) -> anyhow::Result<Security> {
    let mut security = Security::default();
    for option in options {
        let (name, value) = option.split_once(['=', ':']).unwrap_or((option, ""));
        match (name, value) {
            ("no-new-privileges", "" | "true") => security.no_new_privileges = true,
            ("no-new-privileges", "false") => security.no_new_privileges = false,
            ("seccomp", "unconfined") => security.seccomp = Seccomp::Unconfined,
            ("seccomp", profile) if profile.trim_start().starts_with('{') => {
                security.seccomp = Seccomp::Profile(profile.to_owned());
            }
            ("seccomp", _) => {
                bail!("invalid seccomp option: expected unconfined or a profile");
            }
            ("apparmor", "unconfined") => security.apparmor = AppArmor::Unconfined,
            ("apparmor", profile) if !profile.is_empty() => {
                if !Path::new("/sys/kernel/security/apparmor").exists() {
                    bail!("apparmor={profile}: this host has no AppArmor");
                }
                security.apparmor = AppArmor::Profile(profile.to_owned());
            }
            // The `selinux` module reads these options.
            ("label", _) | ("disable", "") => {}
            ("systempaths", "unconfined") => security.unconfined_paths = true,
            _ => {
                bail!(
                    "unknown security option {option:?}; valid options: seccomp, \
                     no-new-privileges, apparmor, label and systempaths"
                );
            }
        }
    }
    Ok(security)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(options: &[&str]) -> anyhow::Result<Security> {
        parse(&options.iter().map(|&option| option.to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn accepts_docker_options_and_rejects_others() {
        let all = of(&["no-new-privileges", "seccomp=unconfined", "systempaths=unconfined"]);
        let all = all.unwrap();
        assert!(all.no_new_privileges && all.unconfined_paths);
        assert_eq!(all.seccomp, Seccomp::Unconfined);
        assert!(of(&["no-new-privileges:true"]).unwrap().no_new_privileges);
        let profile = r#"seccomp={"defaultAction":"SCMP_ACT_ALLOW"}"#;
        assert!(matches!(of(&[profile]).unwrap().seccomp, Seccomp::Profile(_)));
        for wrong in ["seccomp=", "magic=1", "apparmor=", "no-new-privileges=perhaps"] {
            assert!(of(&[wrong]).is_err(), "{wrong}");
        }
    }
}
