//! Reads the test corpus from its archive.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Virtual directory that contains the corpus files.
pub(crate) const ROOT: &str = "/srv/corpus";

/// File contents by absolute path.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

pub(crate) fn files() -> Files {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/corpus/corpus.tar.zst");
    let archive = zstd::Decoder::new(File::open(archive).unwrap()).unwrap();
    let mut files = Files::new();
    for entry in tar::Archive::new(archive).entries().unwrap() {
        let mut entry = entry.unwrap();
        let path = format!("{ROOT}/{}", entry.path().unwrap().display());
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();
        if entry.header().entry_type().is_file() {
            files.insert(path, content);
        }
    }
    files
}
