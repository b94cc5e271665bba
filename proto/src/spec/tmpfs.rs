//! Parses tmpfs options from `--tmpfs TARGET:OPTIONS` and compose files.

use crate::ByteSize;
use crate::units::bytesize::ByteSizeError;
use crate::v1::Mount;

/// List of valid options for error messages.
const VALID_OPTIONS: &str = "size=, mode=, uid=, gid=, nr_inodes=, nr_blocks=, ro, rw, [no]exec, [no]suid, [no]dev, \
     [no]atime, [no]diratime, [no]relatime, [no]strictatime";
/// Mount flags that can be negated with a `no` prefix (mount(8)). The first three are negated by
/// default.
const FLAGS: [&str; 7] = ["exec", "suid", "dev", "atime", "diratime", "relatime", "strictatime"];

/// An invalid tmpfs option.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TmpfsError {
    /// `size` is neither a size nor a percentage.
    #[error(transparent)]
    Size(#[from] ByteSizeError),
    /// `mode` is not an octal file mode.
    #[error("invalid file mode {0:?}: expected octal digits such as 1777")]
    Mode(String),
    /// A numeric option is malformed.
    #[error("{name}: {value:?} is not a number")]
    Number {
        /// The option name.
        name: String,
        /// The rejected value.
        value: String,
    },
    /// The option is not supported.
    #[error("unknown option {0:?}; valid options: {VALID_OPTIONS}")]
    UnknownOption(String),
}

/// Applies one option to a tmpfs mount. If options conflict, the last wins.
///
/// # Errors
///
/// Returns an error if the option is unknown or its value is invalid.
pub fn set(mount: &mut Mount, option: &str) -> Result<(), TmpfsError> {
    let (name, value) = match option.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (option, None),
    };
    match (name, value) {
        ("ro" | "rw", None) => mount.read_only = name == "ro",
        // A percentage of the host's memory.
        ("size", Some(size)) if is_percentage(size) => {
            mount.tmpfs_size_bytes = 0;
            replace_option(mount, name, option.to_owned());
        }
        ("size", Some(size)) => {
            mount.tmpfs_options.retain(|own| !own.starts_with("size="));
            let size: ByteSize = size.parse()?;
            mount.tmpfs_size_bytes = i64::try_from(size.0).unwrap_or(i64::MAX);
        }
        ("mode", Some(mode)) => {
            let parsed = u32::from_str_radix(mode, 8).ok().filter(|mode| *mode <= 0o7777);
            mount.tmpfs_mode = parsed.ok_or_else(|| TmpfsError::Mode(mode.to_owned()))?;
        }
        ("uid" | "gid" | "nr_inodes" | "nr_blocks", Some(number)) => {
            let number: u32 = number.parse().map_err(|_| TmpfsError::Number {
                name: name.to_owned(),
                value: number.to_owned(),
            })?;
            replace_option(mount, name, format!("{name}={number}"));
        }
        (flag, None) if FLAGS.contains(&flag.strip_prefix("no").unwrap_or(flag)) => {
            replace_option(mount, flag.strip_prefix("no").unwrap_or(flag), flag.to_owned());
        }
        _ => return Err(TmpfsError::UnknownOption(option.to_owned())),
    }
    Ok(())
}

/// Returns whether `size` is a percentage such as `50%`.
fn is_percentage(size: &str) -> bool {
    size.strip_suffix('%').is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Adds `option`, replacing any earlier setting of `name`.
fn replace_option(mount: &mut Mount, name: &str, option: String) {
    let about = |own: &str| {
        let own = own.split('=').next().unwrap_or_default();
        own.strip_prefix("no").filter(|own| FLAGS.contains(own)).unwrap_or(own) == name
    };
    mount.tmpfs_options.retain(|own| !about(own));
    mount.tmpfs_options.push(option);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_docker_options_and_last_wins() {
        let read = |text: &str| {
            let mut mount = Mount::default();
            text.split(',').try_for_each(|option| set(&mut mount, option)).map(|()| mount)
        };
        let mount = read("rw,noexec,nosuid,size=64k,mode=0700,uid=1000,gid=7,exec,uid=8").unwrap();
        assert_eq!((mount.tmpfs_size_bytes, mount.tmpfs_mode), (64 << 10, 0o700));
        assert_eq!(mount.tmpfs_options, ["nosuid", "gid=7", "exec", "uid=8"]);
        let mount = read("size=1m,noatime,size=50%,nr_blocks=7").unwrap();
        assert_eq!(mount.tmpfs_size_bytes, 0);
        assert_eq!(mount.tmpfs_options, ["noatime", "size=50%", "nr_blocks=7"]);
        let mount = read("size=50%,size=1m").unwrap();
        assert_eq!((mount.tmpfs_size_bytes, mount.tmpfs_options.len()), (1 << 20, 0));
        assert!(read("ro").unwrap().read_only);
        for wrong in
            ["nope", "size", "size=much", "size=%", "mode=9", "mode=17777", "uid=web", "exec=1"]
        {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
