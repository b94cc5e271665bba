//! The rules by which a container spec overrides its image's entrypoint and command.

use crate::v1::ContainerSpec;

impl ContainerSpec {
    /// Returns whether `command` replaces the image's entrypoint.
    #[must_use]
    pub fn overrides_command(&self) -> bool {
        self.set_command || !self.command.is_empty()
    }

    /// Returns whether `args` replaces the image's command.
    #[must_use]
    pub fn overrides_args(&self) -> bool {
        self.set_args || !self.args.is_empty()
    }
}
