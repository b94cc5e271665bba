//! Versioning of the data directory. Its `format` file holds the protocol version of the newest
//! agent that has used it. Older data is migrated at startup, and newer data is refused.

use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, bail};
use shoal_engine::Mirrors;
use shoal_image::ImageStore;
use shoal_proto::{OLDEST_DATA_VERSION, PROTOCOL_VERSION};

const FILE: &str = "format";
/// The published ports that stay open after the upgrade to version 12.
pub(crate) const KEPT_PORTS_FILE: &str = "kept-ports.json";
/// Entries that may exist in an otherwise unused data directory.
const IGNORED_ENTRIES: [&str; 2] = ["agent.lock", "lost+found"];

/// Converts a data directory to the next version. It must sync what it writes, and it runs again
/// after a crash. Containers may be running.
type Migration = fn(&Path) -> anyhow::Result<()>;

/// One migration for each version after [`OLDEST_DATA_VERSION`], in order.
const MIGRATIONS: [Migration; (PROTOCOL_VERSION - OLDEST_DATA_VERSION) as usize] = [
    // Version 10 only adds fields that have defaults.
    |_| Ok(()),
    // So does version 11.
    |_| Ok(()),
    |data_dir| {
        complete_images_and_mirrors(data_dir)?;
        // From this version, published ports obey the host's firewall.
        Ok(shoal_network::keep_published_ports_open(&data_dir.join(KEPT_PORTS_FILE))?)
    },
];

/// Adds the owners of images from release 0.1, and the position files of mirrors from release 0.2.
/// The releases in between added them on first use, so a directory of any version may lack them.
fn complete_images_and_mirrors(data_dir: &Path) -> anyhow::Result<()> {
    ImageStore::migrate(&data_dir.join("images"))?;
    Mirrors::migrate(data_dir);
    Ok(())
}

/// Returns the version of the data directory, or `None` if it is unused. Writes nothing.
///
/// # Errors
///
/// Returns an error if this build cannot use the directory.
pub(crate) fn check(data_dir: &Path) -> anyhow::Result<Option<u32>> {
    let (dir, path) = (data_dir.display(), data_dir.join(FILE));
    let entries = match fs::read_dir(data_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        entries => entries.with_context(|| format!("cannot read {dir}"))?,
    };
    let is_ours = |name: &OsStr| IGNORED_ENTRIES.iter().all(|other| name != *other);
    if !entries.flatten().any(|entry| is_ours(&entry.file_name())) {
        return Ok(None);
    }

    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => bail!(
            "{dir} is neither empty nor a Shoal data directory (it has no {FILE:?} file); choose \
             another --data-dir"
        ),
        text => text.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let found: u32 =
        text.trim().parse().with_context(|| format!("invalid version in {}", path.display()))?;

    if found > PROTOCOL_VERSION {
        bail!(
            "{dir} holds data from a newer version of Shoal (format {found}, and this version \
             reads up to {PROTOCOL_VERSION}); nothing was changed; install the newer version again"
        );
    }
    if found < OLDEST_DATA_VERSION {
        bail!(
            "{dir} holds data that is too old to migrate (format {found}, and this version needs \
             at least {OLDEST_DATA_VERSION}); run the version that wrote it, or move the directory \
             away to start from scratch"
        );
    }
    Ok(Some(found))
}

/// Returns whether the directory lacks the version file that every used data directory has.
pub(super) fn is_missing(data_dir: &Path) -> bool {
    matches!(data_dir.join(FILE).try_exists(), Ok(false))
}

/// Brings the data directory to the current version. The caller must hold its lock.
pub(crate) fn migrate(data_dir: &Path) -> anyhow::Result<()> {
    match check(data_dir)? {
        None => write_version(data_dir, PROTOCOL_VERSION),
        Some(found) => {
            apply(data_dir, found, &MIGRATIONS[(found - OLDEST_DATA_VERSION) as usize..])
        }
    }
}

fn apply(data_dir: &Path, from: u32, migrations: &[Migration]) -> anyhow::Result<()> {
    for (version, migration) in (from + 1..).zip(migrations) {
        tracing::info!(version, "migrating the data directory");
        migration(data_dir).with_context(|| {
            format!("cannot migrate {} to format {version}", data_dir.display())
        })?;
        write_version(data_dir, version)?;
    }
    Ok(())
}

fn write_version(data_dir: &Path, version: u32) -> anyhow::Result<()> {
    let path = data_dir.join(FILE);
    let text = format!("{version}\n");
    shoal_files::atomic::write(&path, &text)
        .or_else(|error| overwrite(&path, &text).map_err(|_| error))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Overwrites the version in place, which works on a full disk. The text never gets shorter, and a
/// write within one sector is atomic.
fn overwrite(path: &Path, text: &str) -> std::io::Result<()> {
    let file = fs::File::options().write(true).open(path)?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unused_directory_gets_a_version() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        fs::write(data.join("agent.lock"), "7\n").unwrap();
        migrate(data).unwrap();
        assert_eq!(check(data).unwrap(), Some(PROTOCOL_VERSION));
        fs::rename(data.join(FILE), data.join("other")).unwrap();
        assert!(migrate(data).is_err());
    }

    #[test]
    fn failed_migration_keeps_the_last_completed_version() {
        let dir = tempfile::tempdir().unwrap();
        let migrations: [Migration; 3] = [|_| Ok(()), |_| bail!("disk full"), |_| Ok(())];
        let error = apply(dir.path(), 20, &migrations).unwrap_err().to_string();
        assert!(error.contains("to format 22"), "{error}");
        assert_eq!(fs::read_to_string(dir.path().join(FILE)).unwrap(), "21\n");
    }
}
