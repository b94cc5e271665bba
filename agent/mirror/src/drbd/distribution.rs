//! Explains how to get DRBD on the host's Linux distribution.

use std::fs;

/// The first release of Ubuntu that has no `linux-modules-extra` packages, as year and month.
const UBUNTU_WITHOUT_EXTRA_MODULES: (u32, u32) = (25, 10);

/// The distributions that differ in how they provide DRBD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Distribution {
    /// Debian and Raspberry Pi OS, whose kernels include the module.
    Debian,
    /// The releases of Ubuntu that have the module in a separate package.
    UbuntuWithExtraModules,
    /// Later releases of Ubuntu.
    Ubuntu,
    /// RHEL and its rebuilds, which do not include DRBD.
    EnterpriseLinux,
    Other,
}

impl Distribution {
    pub(super) fn of_host() -> Self {
        let text = fs::read_to_string("/etc/os-release")
            .or_else(|_| fs::read_to_string("/usr/lib/os-release"));
        Self::parse(&text.unwrap_or_default())
    }

    /// Recognizes the distribution in the text of os-release(5).
    fn parse(os_release: &str) -> Self {
        let field = |key: &str| {
            let value = os_release.lines().find_map(|line| line.strip_prefix(key));
            value.unwrap_or_default().trim_matches(['"', '\''])
        };
        let family = format!("{} {}", field("ID="), field("ID_LIKE="));
        let is_like = |name: &str| family.split_whitespace().any(|id| id == name);
        let version = field("VERSION_ID=").split_once('.');
        let release: Option<(u32, u32)> =
            version.and_then(|(year, month)| year.parse().ok().zip(month.parse().ok()));

        if field("ID=") == "ubuntu" && release >= Some(UBUNTU_WITHOUT_EXTRA_MODULES) {
            Self::Ubuntu
        } else if is_like("ubuntu") {
            Self::UbuntuWithExtraModules
        } else if is_like("debian") {
            Self::Debian
        } else if is_like("rhel") {
            Self::EnterpriseLinux
        } else {
            Self::Other
        }
    }

    /// Returns the fix for a kernel without the module.
    pub(super) fn install_module(self) -> &'static str {
        match self {
            Self::Debian => {
                "install and boot a kernel of Debian or Raspberry Pi OS, which includes the module"
            }
            // The package for one release would not follow kernel upgrades.
            Self::UbuntuWithExtraModules => {
                "install linux-image-extra-virtual, or linux-modules-extra-aws, -azure or -gcp, and \
                 boot that kernel"
            }
            Self::Ubuntu => {
                "install and boot a kernel whose linux-modules package has the module, such as \
                 linux-generic"
            }
            Self::EnterpriseLinux => {
                "install kmod-drbd84 from ELRepo, with which Shoal has not been tested"
            }
            Self::Other => "install and boot a kernel that includes DRBD 8.4 (CONFIG_BLK_DEV_DRBD)",
        }
    }

    /// Returns the instruction to install the equivalents of Debian's `packages`.
    pub(super) fn install_packages(self, packages: &[&str]) -> String {
        if self != Self::EnterpriseLinux {
            return format!("run \"apt install --no-install-recommends {}\"", packages.join(" "));
        }

        let renamed = packages.iter().map(|package| match *package {
            "drbd-utils" => "drbd84-utils",
            "mount" => "util-linux",
            other => other,
        });
        format!("enable ELRepo, run \"dnf install {}\"", Vec::from_iter(renamed).join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::Distribution::*;
    use super::*;

    #[test]
    fn recognizes_how_a_distribution_provides_drbd() {
        for (os_release, expected) in [
            ("VERSION_ID=\"13\"\nID=debian", Debian),
            ("ID=raspbian\nID_LIKE=debian", Debian),
            ("VERSION_ID=\"24.04\"\nID=ubuntu\nID_LIKE=debian", UbuntuWithExtraModules),
            ("VERSION_ID=\"25.04\"\nID=ubuntu\nID_LIKE=debian", UbuntuWithExtraModules),
            ("VERSION_ID=\"25.10\"\nID=ubuntu\nID_LIKE=debian", Ubuntu),
            ("VERSION_ID=\"26.04\"\nID=ubuntu\nID_LIKE=debian", Ubuntu),
            ("ID=\"rhel\"\nID_LIKE=\"fedora\"", EnterpriseLinux),
            ("ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"", EnterpriseLinux),
            ("ID=\"amzn\"\nID_LIKE=\"fedora\"", Other),
            ("", Other),
        ] {
            assert_eq!(Distribution::parse(os_release), expected, "{os_release}");
        }
    }
}
