//! Writes the files that one version of a project path adds to its image.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::UNIX_EPOCH;

use sha2::{Digest, Sha256};
use shoal_proto::v1::VolumeFile;
use shoal_proto::volume::file_image::{CHANGES_DIR, CONTENTS_DIR, FileHistory, encode_changes};

use crate::{FileWalker, ProjectEntry};

/// The differences between a project path and its image.
pub(super) struct Layer {
    version: usize,
    changes: Vec<VolumeFile>,
    /// One file for each content that the image lacks, by its path.
    missing: BTreeMap<String, VolumeFile>,
}

impl Layer {
    /// Compares `files` with the latest version in `history`.
    pub(super) fn new(history: &FileHistory, files: &[VolumeFile]) -> Self {
        let changes = history.changes_to(files);
        let mut digests = BTreeSet::new();
        let mut missing = BTreeMap::new();
        for file in changes.iter().filter(|file| file.is_regular()) {
            if history.version_with(&file.digest).is_none() && digests.insert(file.digest.clone()) {
                missing.insert(file.path.clone(), file.clone());
            }
        }
        Self { version: history.versions(), changes, missing }
    }

    /// Returns the size of the contents to upload.
    pub(super) fn content_bytes(&self) -> u64 {
        self.missing.values().map(|file| file.size).sum()
    }

    /// Writes the layer as a tar archive. Fails if `walk` no longer finds the listed contents.
    pub(super) fn write(mut self, walk: FileWalker, output: &mut dyn Write) -> io::Result<()> {
        let mut archive = tar::Builder::new(output);
        for dir in [CHANGES_DIR, CONTENTS_DIR] {
            let mut header = header(0o755, 0);
            header.set_entry_type(tar::EntryType::Directory);
            archive.append_data(&mut header, dir, io::empty())?;
        }

        let changes = encode_changes(&self.changes);
        let name = format!("{CHANGES_DIR}/{}", self.version);
        archive.append_data(&mut header(0o644, changes.len() as u64), name, changes.as_slice())?;

        walk(&mut |path, entry| self.append_content(&mut archive, path, entry))?;
        match self.missing.keys().next() {
            Some(path) => Err(changed(path)),
            None => archive.finish(),
        }
    }

    fn append_content(
        &mut self,
        archive: &mut tar::Builder<impl Write>,
        path: &Path,
        entry: ProjectEntry<'_>,
    ) -> io::Result<()> {
        let ProjectEntry::File { reader, .. } = entry else { return Ok(()) };
        let Some(file) = path.to_str().and_then(|path| self.missing.remove(path)) else {
            return Ok(());
        };

        let mut content = HashReader { reader: reader.take(file.size), hasher: Sha256::new() };
        let name = format!("{CONTENTS_DIR}/{}", file.digest);
        archive.append_data(&mut header(file.mode & 0o777, file.size), name, &mut content)?;
        match hex::encode(content.hasher.finalize()) == file.digest {
            true => Ok(()),
            false => Err(changed(&file.path)),
        }
    }
}

/// Returns the header of a regular file of root. As in a checkout, it has the current time.
fn header(mode: u32, size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
    header.set_size(size);
    header
}

fn changed(path: &str) -> io::Error {
    io::Error::other(format!("the file {path:?} has changed during the deploy"))
}

struct HashReader<R> {
    reader: R,
    hasher: Sha256,
}

impl<R: Read> Read for HashReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.reader.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ProjectSource;
    use crate::project_mounts::volume_files::{Listing, Purpose};
    use crate::tests::MemoryProject;

    #[test]
    fn layer_has_only_new_contents_and_detects_a_concurrent_edit() {
        let mut source = MemoryProject::new("services: {web: {image: web}}");
        let stack = crate::load(&source, None).unwrap();
        let list = |source: &MemoryProject| {
            Listing::read(source, &stack, "/shop/dir", Purpose::Merge).unwrap().for_image().files
        };

        source.files.extend([("/shop/dir/a", "old"), ("/shop/dir/b", "unchanged")]);
        let mut history = FileHistory::default();
        history.add_version(&encode_changes(&list(&source))).unwrap();
        source.files.extend([("/shop/dir/a", "new"), ("/shop/dir/copy", "unchanged")]);
        let files = list(&source);
        assert_eq!(Layer::new(&history, &files).content_bytes(), 3);

        for (text, is_written) in [("new", true), ("NEW", false)] {
            source.files.insert("/shop/dir/a", text);
            let walk = source.walk_files(&stack, "/shop/dir").unwrap();
            let written = Layer::new(&history, &files).write(walk, &mut io::sink());
            assert_eq!(written.is_ok(), is_written, "{text}");
        }
    }
}
