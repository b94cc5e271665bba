//! Parses the mount table (proc_pid_mountinfo(5)).

use std::ffi::OsString;
use std::fs;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// One line of mountinfo.
#[derive(Debug)]
pub struct MountEntry {
    /// The mount ID, as reported by statx(2).
    pub id: u64,
    device: Vec<u8>,
    /// The directory within the filesystem that forms the root of this mount.
    pub root: PathBuf,
    /// The mount point.
    pub mount_point: PathBuf,
    /// Propagation tags, such as `shared:1` and `master:2`.
    pub propagation: Vec<String>,
    /// The filesystem type, such as `ext4`.
    pub fs_type: String,
    /// The comma-separated superblock options.
    pub options: String,
}

impl MountEntry {
    /// Returns the entry for mount ID `id` in the current mount namespace, if any.
    ///
    /// # Errors
    ///
    /// Returns an error if mountinfo cannot be read.
    pub fn find_by_id(id: u64) -> io::Result<Option<Self>> {
        let field = format!("{id} ");
        Self::first(|line| line.starts_with(field.as_bytes()))
    }

    /// Returns the first mount with the given filesystem type, if any.
    ///
    /// # Errors
    ///
    /// Returns an error if mountinfo cannot be read.
    pub fn find_by_fs_type(fs_type: &str) -> io::Result<Option<Self>> {
        let fields = format!(" - {fs_type} ");
        Self::first(|line| line.windows(fields.len()).any(|part| part == fields.as_bytes()))
    }

    /// Returns the first matching entry. Buffers are zeroed afterwards because a container's
    /// `--init` process inherits this memory.
    fn first(predicate: impl Fn(&[u8]) -> bool) -> io::Result<Option<Self>> {
        let mut file = fs::File::open(MountTable::FILE)?;
        let (mut text, mut length) = (vec![0; 4096], 0);
        while let read @ 1.. = file.read(&mut text[length..])? {
            length += read;
            if length == text.len() {
                let mut larger = vec![0; 2 * length];
                larger[..length].copy_from_slice(&text);
                wipe(std::mem::replace(&mut text, larger));
            }
        }
        let line = text[..length].split(|byte| *byte == b'\n').find(|line| predicate(line));
        let found = line.and_then(Self::parse);
        wipe(text);
        Ok(found)
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
        // The fields are: ID, parent ID, device, root, mount point, mount options, any propagation
        // tags, `-`, filesystem type, source and superblock options.
        let mut fields = line.split(|byte| *byte == b' ');
        Some(Self {
            id: text(fields.next()?).parse().ok()?,
            device: fields.nth(1)?.to_vec(),
            root: path(fields.next()?),
            mount_point: path(fields.next()?),
            propagation: fields
                .by_ref()
                .skip(1)
                .take_while(|field| field != b"-")
                .map(text)
                .collect(),
            fs_type: text(fields.next()?),
            options: text(fields.nth(1)?),
        })
    }
}

/// A snapshot of the mounts in the current mount namespace.
#[derive(Debug, Default)]
pub struct MountTable(Vec<MountEntry>);

impl MountTable {
    /// The path of the current thread's mountinfo file.
    pub const FILE: &str = "/proc/thread-self/mountinfo";

    /// Reads the current mount table.
    ///
    /// # Errors
    ///
    /// Returns an error if mountinfo cannot be read.
    pub fn read() -> io::Result<Self> {
        Ok(Self::parse(&fs::read(Self::FILE)?))
    }

    /// Parses the contents of a mountinfo file.
    #[must_use]
    pub fn parse(text: &[u8]) -> Self {
        Self(text.split(|byte| *byte == b'\n').filter_map(MountEntry::parse).collect())
    }

    /// Returns the entries in the order listed by the kernel.
    #[must_use]
    pub fn entries(&self) -> &[MountEntry] {
        &self.0
    }

    /// Returns the other paths at which `dir`, a subdirectory or a submount is visible. `dir`
    /// must not contain symlinks.
    ///
    /// Bind mounts and filesystems that are mounted twice create such aliases. Write access to one
    /// is write access to all.
    #[must_use]
    pub fn aliases(&self, dir: &Path) -> Vec<PathBuf> {
        let mut aliases = Vec::new();
        for (device, part) in self.subtrees(dir) {
            for other in self.0.iter().filter(|other| other.device == device) {
                let alias = match part.strip_prefix(&other.root) {
                    Ok(rest) => other.mount_point.components().chain(rest.components()).collect(),
                    // The other mount shows only a subdirectory of the subtree.
                    Err(_) if other.root.starts_with(&part) => other.mount_point.clone(),
                    Err(_) => continue,
                };
                // Another mount may hide the alias.
                let is_visible = || {
                    self.containing(&alias).is_some_and(|top| {
                        top.mount_point == other.mount_point && top.device == device
                    })
                };
                if !alias.starts_with(dir) && !aliases.contains(&alias) && is_visible() {
                    aliases.push(alias);
                }
            }
        }
        aliases
    }

    /// Returns the mount that contains `path`.
    fn containing(&self, path: &Path) -> Option<&MountEntry> {
        let around = self.0.iter().filter(|mount| path.starts_with(&mount.mount_point));
        around.max_by_key(|mount| mount.mount_point.as_os_str().len())
    }

    /// Returns the subtrees reachable from `dir` as `(device, path within the filesystem)`
    /// pairs.
    fn subtrees<'a>(&'a self, dir: &'a Path) -> impl Iterator<Item = (&'a [u8], PathBuf)> {
        let dir_itself = self.containing(dir).and_then(|mount| {
            Some((&mount.device[..], mount.root.join(dir.strip_prefix(&mount.mount_point).ok()?)))
        });
        let below = self.0.iter().filter(move |mount| mount.mount_point.starts_with(dir));
        dir_itself.into_iter().chain(below.map(|mount| (&mount.device[..], mount.root.clone())))
    }
}

fn wipe(mut bytes: Vec<u8>) {
    bytes.fill(0);
    std::hint::black_box(&bytes);
}

/// Decodes a mountinfo path, in which whitespace and backslashes are escaped as `\ooo`.
fn path(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(field.len());
    loop {
        field = match field {
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', rest @ ..] => {
                bytes.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                rest
            }
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
            [] => return OsString::from_vec(bytes).into(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_optional_fields_and_empty_source() {
        let table = MountTable::parse(b"7 1 0:5 / /a rw shared:1 master:2 - cgroup  rw,cpu\n");
        let mount = &table.entries()[0];
        assert_eq!((mount.id, &*mount.fs_type, &*mount.options), (7, "cgroup", "rw,cpu"));
        assert_eq!(mount.propagation, ["shared:1", "master:2"]);
    }

    #[test]
    fn finds_aliases_of_dir_and_submounts() {
        let table = MountTable::parse(
            b"1 0 8:1 / / rw - ext4 a rw\n\
              2 1 8:1 /srv/app/data /my\\040data rw - ext4 a rw\n\
              3 1 8:1 /srv /all rw - ext4 a rw\n\
              4 1 8:2 / /srv/app/disk rw - ext4 b rw\n\
              5 1 8:2 / /mnt/disk rw - ext4 b rw\n\
              6 1 8:1 /srv/other /other rw - ext4 a rw\n\
              7 1 8:3 / /home rw - ext4 c rw\n\
              8 1 8:1 /home/hidden /shown rw - ext4 a rw\n",
        );
        let aliases = |dir: &str| table.aliases(Path::new(dir));
        assert_eq!(aliases("/srv/app"), ["/my data", "/all/app", "/mnt/disk"].map(PathBuf::from));
        assert_eq!(aliases("/other/x"), ["/srv/other/x", "/all/other/x"].map(PathBuf::from));
        for alone in ["/home/ann", "/shown", "/opt"] {
            assert_eq!(aliases(alone), [] as [PathBuf; 0], "{alone}");
        }
    }
}
