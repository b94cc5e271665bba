//! Reads a project path for its volume: as a tar archive to fill it, and file by file to update it.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, Stat, fstat};
use shoal_deploy::{ArchiveWriter, FileVisitor, FileWalker, ProjectEntry};
use shoal_files::{Packer, SafeDir, Source, Walk, kind, regular_at};

use crate::host::untrusted_path::ResolvedPath;

/// Opens a directory to archive its contents, or a file to archive it as `name`.
pub(super) fn open(
    found: &ResolvedPath,
    name: PathBuf,
    with_times: bool,
) -> io::Result<ArchiveWriter> {
    let itself = found.fd_path()?;
    match SafeDir::from_path(&itself) {
        Ok(root) => Ok(Box::new(move |output| pack_dir(&root, with_times, output))),
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            let file =
                regular_at(&itself)?.ok_or_else(|| io::Error::other("not a regular file"))?;
            Ok(Box::new(move |output| {
                let mut packer = Packer::new(output);
                packer.add(&name, &metadata(fstat(&file)?, with_times), Source::File(file))?;
                packer.finish().map(drop)
            }))
        }
        Err(error) => Err(error),
    }
}

/// Opens a file to visit it, or a directory to visit the entries below it. Special files are skipped.
pub(super) fn walk_files(found: &ResolvedPath) -> io::Result<FileWalker> {
    let itself = found.fd_path()?;
    match SafeDir::from_path(&itself) {
        Ok(root) => Ok(Box::new(move |visit| visit_dir(&root, visit))),
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            let file = regular_at(&itself)?;
            Ok(Box::new(move |visit| visit_file(Path::new(""), file, visit)))
        }
        Err(error) => Err(error),
    }
}

fn visit_dir(root: &SafeDir, visit: FileVisitor<'_>) -> io::Result<()> {
    let mut walk = Walk::new(root);
    while let Some(entry) = walk.next()? {
        match kind(&entry.stat) {
            FileType::RegularFile if entry.path != Path::new(super::MANIFEST) => {
                visit_file(&entry.path, entry.dir.open_file_checked(&entry.name)?, visit)?;
            }
            FileType::Symlink => {
                visit(&entry.path, ProjectEntry::Symlink(&entry.dir.read_link(&entry.name)?))?;
            }
            FileType::Directory => visit(&entry.path, ProjectEntry::Dir)?,
            _ => {}
        }
    }
    Ok(())
}

fn visit_file(name: &Path, file: Option<File>, visit: FileVisitor<'_>) -> io::Result<()> {
    let Some(mut file) = file else { return Ok(()) };
    let mode = shoal_files::platform::mode_bits(&fstat(&file)?);
    let size = file.metadata()?.len();
    visit(name, ProjectEntry::File { mode, size, digest: None, reader: &mut file })
}

fn pack_dir(root: &SafeDir, with_times: bool, output: &mut dyn Write) -> io::Result<()> {
    let (mut packer, mut walk, top) = (Packer::new(output), Walk::new(root), Path::new(""));
    packer.add(
        top,
        &metadata(root.stat()?, with_times),
        Source::Dir(root.open_dir_nofollow(top)?),
    )?;
    while let Some(entry) = walk.next()? {
        let source = Source::from_entry_checked(&entry)?;
        packer.add(&entry.path, &metadata(source.stat(&entry.stat)?, with_times), source)?;
    }
    packer.finish().map(drop)
}

fn metadata(mut stat: Stat, with_times: bool) -> Stat {
    if !with_times {
        stat.st_mtime = 0;
    }
    stat
}
