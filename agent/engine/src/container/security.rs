//! Converts a container's security options to the profiles of the runtime.

use std::path::Path;

use anyhow::bail;
use shoal_proto::spec::settings::security::{Profile, SecurityOptions};
use shoal_runtime::{AppArmor, Seccomp};

/// Parsed security options.
#[derive(Debug)]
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
    let SecurityOptions { seccomp, apparmor, no_new_privileges, unconfined_paths } =
        SecurityOptions::parse(options)?;
    let seccomp = match seccomp {
        Profile::Default => Seccomp::Default,
        Profile::Unconfined => Seccomp::Unconfined,
        Profile::Custom(text) => Seccomp::Profile(text.to_owned()),
    };
    let apparmor = match apparmor {
        Profile::Default => AppArmor::Default,
        Profile::Unconfined => AppArmor::Unconfined,
        Profile::Custom(name) if !Path::new("/sys/kernel/security/apparmor").exists() => {
            bail!("apparmor={name}: this host has no AppArmor");
        }
        Profile::Custom(name) => AppArmor::Profile(name.to_owned()),
    };
    Ok(Security { seccomp, no_new_privileges, apparmor, unconfined_paths })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(options: &[&str]) -> anyhow::Result<Security> {
        parse(&options.iter().map(|&option| option.to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn runtime_knows_the_names_that_the_validation_accepts() {
        use shoal_proto::spec::settings::ULIMITS;
        use shoal_proto::spec::settings::security::CAPABILITIES;
        use shoal_runtime::security::capability;

        let all = ["ALL".to_owned()];
        let names: Vec<String> = CAPABILITIES.split(' ').map(str::to_owned).collect();
        assert_eq!(capability::set(&names, &all), capability::set(&all, &[]));
        for name in ULIMITS.split(' ') {
            assert!(shoal_runtime::spec::ulimit_type(name).is_ok(), "{name}");
        }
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
