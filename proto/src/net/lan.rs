//! Settings of macvlan and ipvlan networks, which attach containers directly to a LAN.

use serde::{Deserialize, Serialize};

use crate::v1::{LanSpec, NetworkSpec};

/// Names of the drivers that create a LAN network.
pub const DRIVERS: [&str; 2] = ["macvlan", "ipvlan"];
/// Maximum length of an interface name in bytes (`IFNAMSIZ` - 1).
const MAX_NAME_LEN: usize = 15;

/// The validated form of a [`LanSpec`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lan {
    /// Name of the host interface that is connected to the LAN.
    pub parent: String,
    /// The kind of interface that containers get.
    pub mode: Mode,
    /// How containers on the same parent reach each other.
    pub switching: Switching,
}

/// A kind of interface (ip-link(8)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Each container has its own MAC address.
    Macvlan,
    /// A single container takes over the parent.
    Passthrough,
    /// Containers share the parent's MAC address.
    IpvlanL2,
    /// The host routes for the containers.
    IpvlanL3,
    /// The host routes for the containers and applies its firewall.
    IpvlanL3s,
}

/// The path between containers on the same parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Switching {
    /// Within the host.
    Bridge,
    /// There is no path.
    Private,
    /// Through the LAN's switch.
    Vepa,
}

/// An invalid driver or driver option.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LanError {
    /// The parent is not an interface name.
    #[error("invalid parent {0:?}: expected the name of a host interface, such as eth0")]
    Parent(String),
    /// A setting has an unknown value.
    #[error("invalid {setting} {value:?}; valid values: {valid}")]
    Choice {
        /// Name of the setting.
        setting: &'static str,
        /// The rejected value.
        value: String,
        /// The accepted values.
        valid: String,
    },
}

impl LanSpec {
    /// Returns settings without options, or `None` if `driver` is not one of [`DRIVERS`].
    #[must_use]
    pub fn for_driver(driver: &str) -> Option<Self> {
        DRIVERS.contains(&driver).then(|| Self { driver: driver.to_owned(), ..Self::default() })
    }

    /// Records a driver option. Returns `false` if the driver has no such option.
    pub fn set_option(&mut self, name: &str, value: &str) -> bool {
        let is_known = matches!(
            (self.driver.as_str(), name),
            (_, "parent") | ("macvlan", "macvlan_mode") | ("ipvlan", "ipvlan_mode" | "ipvlan_flag")
        );
        if is_known && !value.is_empty() {
            self.options.insert(name.to_owned(), value.to_owned());
        }
        is_known
    }

    /// Stores the settings in `network`. As in Docker, a network without a parent connects only its
    /// own containers, so it becomes an internal network.
    ///
    /// # Errors
    ///
    /// Returns an error if an option is invalid.
    pub fn apply_to(self, network: &mut NetworkSpec) -> Result<(), LanError> {
        if self.options.contains_key("parent") {
            self.parse()?;
            network.lan = Some(self);
        } else {
            network.internal = true;
        }
        Ok(())
    }

    /// Validates the settings.
    ///
    /// # Errors
    ///
    /// Returns an error if the driver or an option is invalid.
    pub fn parse(&self) -> Result<Lan, LanError> {
        let parent = self.options.get("parent").cloned().unwrap_or_default();
        let is_valid = |byte: u8| byte.is_ascii_graphic() && !b"/:".contains(&byte);
        if !(1..=MAX_NAME_LEN).contains(&parent.len()) || !parent.bytes().all(is_valid) {
            return Err(LanError::Parent(parent));
        }

        let paths = [
            ("bridge", Switching::Bridge),
            ("private", Switching::Private),
            ("vepa", Switching::Vepa),
        ];
        let (mode, switching) = match self.driver.as_str() {
            "macvlan" => {
                let mut modes = paths.map(|(name, path)| (name, (Mode::Macvlan, path))).to_vec();
                modes.push(("passthru", (Mode::Passthrough, Switching::Bridge)));
                self.choose("macvlan_mode", &modes)?
            }
            "ipvlan" => {
                let modes =
                    [("l2", Mode::IpvlanL2), ("l3", Mode::IpvlanL3), ("l3s", Mode::IpvlanL3s)];
                (self.choose("ipvlan_mode", &modes)?, self.choose("ipvlan_flag", &paths)?)
            }
            other => {
                let value = other.to_owned();
                let valid = DRIVERS.join(", ");
                return Err(LanError::Choice { setting: "driver", value, valid });
            }
        };
        Ok(Lan { parent, mode, switching })
    }

    /// Returns the choice that an option selects. The first choice is the default.
    fn choose<T: Copy>(&self, setting: &'static str, choices: &[(&str, T)]) -> Result<T, LanError> {
        let value = self.options.get(setting);
        let found = choices.iter().find(|(name, _)| value.is_none_or(|value| value == name));
        found.map(|(_, choice)| *choice).ok_or_else(|| LanError::Choice {
            setting,
            value: value.cloned().unwrap_or_default(),
            valid: choices.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", "),
        })
    }
}
