//! Archives local files for `ctl cp`.
//!
//! The caller may be root while other users modify the files. A directory swapped for a symlink
//! must not be followed, and data appended to a file must not be parsed as additional tar entries.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::Context;
use rustix::fs::FileType;
use shoal_files::{Entry, Packer, SafeDir, Source, Walk, kind};

use crate::host::untrusted_path::{ResolveMode, UntrustedDirs};

/// Writes `source` to `output` as a tar archive. `contents` selects a directory's contents instead
/// of the directory, and `follow` follows `source` if it is a symlink.
pub(super) fn pack(
    source: &Path,
    contents: bool,
    follow: bool,
    untrusted: &UntrustedDirs,
    output: &mut impl Write,
) -> anyhow::Result<()> {
    // A trailing slash dereferences a symlink, and `..` takes the name of the directory it resolves
    // to.
    let is_dir =
        source.as_os_str().as_encoded_bytes().ends_with(b"/") || source.file_name().is_none();
    let mode =
        if follow || contents || is_dir { ResolveMode::Follow } else { ResolveMode::NoFollow };
    let find = |path: &Path| untrusted.resolve(path, mode);

    // A file descriptor path is itself a symlink, so resolve it to the real file.
    let resolved = find(source).and_then(|resolved| match resolved.is_descriptor {
        true => find(&resolved.fd_path()?.canonicalize()?),
        false => Ok(resolved),
    });
    let resolved = resolved.with_context(|| format!("cannot read {}", source.display()))?;
    let real = &resolved.real;

    // The target replaces the first path component. A followed symlink keeps its name. Directory
    // contents have no prefix but start with an entry for the destination directory, which is
    // created if missing.
    let name = match source.file_name().or_else(|| real.file_name()) {
        _ if contents => PathBuf::new(),
        Some(name) => PathBuf::from(name),
        None => PathBuf::from("root"),
    };
    let read_error = |path: &Path| format!("cannot read {}", real.join(path).display());

    let mut packer = Packer::new(output);
    let top = match resolved.name.as_os_str() {
        last if !contents && last != "." => {
            let dir = Rc::new(SafeDir::from_path(&resolved.parent())?);
            let stat = dir.lstat(last)?;
            let entry =
                Entry { dir: Rc::clone(&dir), name: last.to_owned(), path: name.clone(), stat };
            packer.add_entry(&name, &entry).with_context(|| read_error(Path::new("")))?;
            if kind(&stat) != FileType::Directory {
                packer.finish()?;
                return Ok(());
            }
            dir.open_dir_nofollow(Path::new(last))?
        }
        _ => {
            let top = SafeDir::from_path(&resolved.fd_path()?)?;
            let top_source = Source::Dir(top.open_dir_nofollow(Path::new(""))?);
            packer.add(&name, &top.stat()?, top_source)?;
            top
        }
    };

    let mut walk = Walk::new(&top);
    while let Some(entry) = walk.next()? {
        let packed = packer.add_entry(&name.join(&entry.path), &entry);
        packed.with_context(|| read_error(&entry.path))?;
    }
    packer.finish()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::{self, Read};

    use super::*;

    /// A writer that runs `change` on the first write after the archive reaches `after` bytes.
    struct RacingWriter<'a> {
        archive: Vec<u8>,
        after: usize,
        change: Option<&'a dyn Fn()>,
    }

    impl Write for RacingWriter<'_> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if let Some(change) = self.change.take_if(|_| self.archive.len() >= self.after) {
                change();
            }
            self.archive.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn concurrent_writes_cannot_inject_entries() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data");
        let mut planted = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(4);
        planted.append_data(&mut header, "planted", &b"evil"[..]).unwrap();
        let planted = planted.into_inner().unwrap();
        let grow = || {
            let mut file = File::options().append(true).open(&path).unwrap();
            file.write_all(&planted).unwrap();
        };
        let shrink = || File::options().write(true).open(&path).unwrap().set_len(10).unwrap();
        let changes: [(&dyn Fn(), usize); 2] = [(&grow, 1024), (&shrink, 10)];
        for (change, left) in changes {
            fs::write(&path, [b'a'; 1024]).unwrap();
            for source in [&path, dir.path()] {
                let mut output =
                    RacingWriter { archive: Vec::new(), after: 0, change: Some(change) };
                pack(source, false, false, &UntrustedDirs::default(), &mut output).unwrap();
                let mut archive = tar::Archive::new(output.archive.as_slice());
                let mut files = Vec::new();
                for entry in archive.entries().unwrap() {
                    let mut entry = entry.unwrap();
                    let mut bytes = Vec::new();
                    entry.read_to_end(&mut bytes).unwrap();
                    if entry.header().entry_type().is_file() {
                        files.push((entry.path().unwrap().into_owned(), bytes));
                    }
                }
                let [(name, bytes)] = &files[..] else { panic!("{files:?}") };
                assert!(name.ends_with("data"));
                // For a directory source, the change happens at the directory's header, before the
                // file is read.
                if source == path {
                    assert_eq!(bytes.len(), 1024);
                    assert!(bytes[..left].iter().all(|byte| *byte == b'a'));
                    assert!(bytes[left..].iter().all(|byte| *byte == 0));
                }
            }
        }
    }

    #[test]
    fn parent_directory_uses_its_real_name() {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir_all(home.path().join("app/sub")).unwrap();
        let mut packed = Vec::new();
        pack(&home.path().join("app/sub/.."), false, false, &UntrustedDirs::default(), &mut packed)
            .unwrap();
        let mut archive = tar::Archive::new(packed.as_slice());
        let first = archive.entries().unwrap().next().unwrap().unwrap();
        assert_eq!(first.path().unwrap(), Path::new("app/"));
    }

    #[test]
    fn directory_swapped_for_symlink_is_not_followed() {
        let home = tempfile::tempdir().unwrap();
        let at = |path: &str| home.path().join(path);
        for dir in ["app/sub", "outside"] {
            fs::create_dir_all(at(dir)).unwrap();
            fs::write(at(dir).join("file"), dir).unwrap();
        }
        let swap = || {
            fs::rename(at("app/sub"), at("old")).unwrap();
            std::os::unix::fs::symlink(at("outside"), at("app/sub")).unwrap();
        };
        // Swap after the parent directory's header.
        let mut output = RacingWriter { archive: Vec::new(), after: 512, change: Some(&swap) };
        pack(&at("app"), false, false, &UntrustedDirs::default(), &mut output).unwrap();
        assert!(at("old").exists());
        let mut archive = tar::Archive::new(output.archive.as_slice());
        let entries = archive.entries().unwrap();
        let paths: Vec<_> =
            entries.map(|entry| entry.unwrap().path().unwrap().into_owned()).collect();
        assert_eq!(paths, [Path::new("app/"), Path::new("app/sub/")]);
    }
}
