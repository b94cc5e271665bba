//! Docker's `label` security options, and the mount options `z` and `Z`.

use crate::v1::ContainerSpec;

/// An invalid SELinux setting.
#[derive(Debug, thiserror::Error)]
pub enum SelinuxError {
    /// A `label` option has an unknown form or invalid characters.
    #[error(
        "invalid label option {0:?}; valid values: disable, user:USER, role:ROLE, type:TYPE, \
         level:LEVEL and filetype:TYPE"
    )]
    Label(String),
    /// The relabeling mode of a mount is unknown.
    #[error("invalid SELinux mount option {0:?}; valid values: z and Z")]
    Relabel(String),
}

/// The combined `label` options of a container. A later option overrides an earlier one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LabelOptions<'a> {
    /// Whether labeling is disabled, regardless of the other options.
    pub disable: bool,
    /// SELinux user of the processes and files.
    pub user: Option<&'a str>,
    /// Role of the processes.
    pub role: Option<&'a str>,
    /// Type of the processes.
    pub process_type: Option<&'a str>,
    /// Type of the files.
    pub file_type: Option<&'a str>,
    /// Level of the processes and files, such as `s0:c1,c2`.
    pub level: Option<&'a str>,
    /// A whole context for the processes.
    pub context: Option<&'a str>,
}

impl<'a> LabelOptions<'a> {
    /// Parses the `label` options among a container's security options.
    ///
    /// # Errors
    /// Fails if one of them is invalid.
    pub fn parse(security: &'a [String]) -> Result<Self, SelinuxError> {
        let mut options = Self::default();
        for option in security {
            match option.split_once(['=', ':']).unwrap_or((option, "")) {
                ("label", value) => options.set(value)?,
                ("disable", "") => options.disable = true,
                _ => {}
            }
        }
        Ok(options)
    }

    /// Applies the text after `label=`.
    ///
    /// # Errors
    /// Fails if the form is unknown, or if a value could change other parts of a context or of the
    /// mount options that contain it.
    pub fn set(&mut self, text: &'a str) -> Result<(), SelinuxError> {
        let invalid = || SelinuxError::Label(text.to_owned());
        let (field, value, separators) = match text.split_once(':') {
            None if text == "disable" => {
                self.disable = true;
                return Ok(());
            }
            Some(("user", value)) => (&mut self.user, value, ""),
            Some(("role", value)) => (&mut self.role, value, ""),
            Some(("type", value)) => (&mut self.process_type, value, ""),
            Some(("filetype", value)) => (&mut self.file_type, value, ""),
            Some(("level", value)) => (&mut self.level, value, ":,"),
            // A whole context, `USER:ROLE_r:TYPE:LEVEL`.
            Some((_, rest)) if rest.contains("_r:") => (&mut self.context, text, ":,"),
            _ => return Err(invalid()),
        };

        let is_valid =
            |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c) || separators.contains(c);
        if value.is_empty() || !value.chars().all(is_valid) {
            return Err(invalid());
        }
        *field = Some(value);
        Ok(())
    }

    /// Returns whether the options ask for labels on the container's processes and files.
    #[must_use]
    pub fn confines(&self) -> bool {
        let parts = [self.user, self.role, self.process_type, self.file_type, self.level];
        !self.disable && parts.iter().any(Option::is_some)
    }
}

/// Validates the SELinux settings of a container.
///
/// # Errors
/// Fails if a `label` option or the relabeling mode of a mount is invalid.
pub fn check(spec: &ContainerSpec) -> Result<LabelOptions<'_>, SelinuxError> {
    match spec.mounts.iter().find(|mount| !["", "z", "Z"].contains(&mount.relabel.as_str())) {
        Some(mount) => Err(SelinuxError::Relabel(mount.relabel.clone())),
        None => LabelOptions::parse(&spec.security),
    }
}

/// Returns whether the container is confined on a node that has SELinux.
#[must_use]
pub fn is_confined(spec: &ContainerSpec) -> bool {
    LabelOptions::parse(&spec.security).is_ok_and(|options| options.confines())
}

/// Removes `z` and `Z` from a container that is not confined. They have no effect there, and would
/// make the spec differ from a stored spec without them, which would replace the tasks.
pub fn drop_unused_relabeling(spec: &mut ContainerSpec) {
    if !is_confined(spec) {
        spec.mounts.iter_mut().for_each(|mount| mount.relabel.clear());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::Mount;

    fn spec(options: &str, relabel: &str) -> ContainerSpec {
        ContainerSpec {
            security: options.split(' ').map(str::to_owned).collect(),
            mounts: vec![Mount { relabel: relabel.to_owned(), ..Mount::default() }],
            ..ContainerSpec::default()
        }
    }

    #[test]
    fn only_confined_containers_keep_relabeling() {
        for (options, kept) in [
            ("label=type:container_t", "Z"),
            ("label:level:s0-s0:c1,c2.c5", "Z"),
            ("label=user:u label=role:r label=filetype:f", "Z"),
            ("label=disable label=type:t", ""),
            ("label=type:t disable", ""),
            ("label=system_u:system_r:spc_t:s0", ""),
            ("no-new-privileges", ""),
        ] {
            let mut spec = spec(options, "Z");
            check(&spec).unwrap();
            drop_unused_relabeling(&mut spec);
            assert_eq!(spec.mounts[0].relabel, kept, "{options}");
        }
    }

    #[test]
    fn rejects_typos_and_injected_options() {
        for value in ["", "type", "type:", "lvl:s0:c1", "type:a:b", "level:s0\",upperdir=/"] {
            assert!(check(&spec(&format!("label={value}"), "")).is_err(), "{value}");
        }
        assert!(check(&spec("label=type:t", "y")).is_err());
    }
}
