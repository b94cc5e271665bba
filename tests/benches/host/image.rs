//! Generates a large image from the files in /usr.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use shoal_tests::Registry;

pub(crate) const LAYERS: usize = 5;
/// Approximate unpacked size of one layer, in bytes.
pub(crate) const LAYER_SIZE: u64 = 60 << 20;

/// Adds an image with `count` layers to the registry. Returns its digest and unpacked size in MiB.
pub(crate) fn put(registry: &Registry, name: &str, count: usize) -> (String, u64) {
    let mut files = files(Path::new("/usr")).into_iter();
    let (mut layers, mut total) = (Vec::new(), 0);
    for number in 0..count {
        let (tar, size) = pack(files.by_ref(), registry.scratch(), &number.to_string());
        layers.push(tar);
        total += size;
    }
    let digest = registry.put(name, "latest", &layers, &json!({"Cmd": ["/bin/true"]}));
    (digest, total >> 20)
}

/// Archives files from the iterator until they fill one layer. Returns the archive path and the
/// total file size.
fn pack(
    files: &mut impl Iterator<Item = (PathBuf, u64)>,
    dir: &Path,
    name: &str,
) -> (PathBuf, u64) {
    let (mut size, mut list) = (0, Vec::new());
    for (path, length) in files {
        size += length;
        list.push(path.strip_prefix("/").unwrap_or(&path).display().to_string());
        if size >= LAYER_SIZE {
            break;
        }
    }
    let names = dir.join("names");
    fs::write(&names, list.join("\n")).unwrap();
    let tar = dir.join(format!("{name}.tar"));
    let mut command = Command::new("tar");
    command.arg("-cf").arg(&tar).args(["-C", "/", "--no-recursion", "-T"]).arg(&names);
    assert!(command.status().unwrap().success());
    (tar, size)
}

/// Lists regular files recursively, in a deterministic order.
fn files(dir: &Path) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    let mut entries: Vec<_> = fs::read_dir(dir).into_iter().flatten().flatten().collect();
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let Ok(kind) = entry.file_type() else { continue };
        if kind.is_dir() {
            found.extend(files(&entry.path()));
        } else if kind.is_file() {
            let length = entry.metadata().map_or(0, |found| found.len());
            if length < 32 << 20 {
                found.push((entry.path(), length));
            }
        }
    }
    found
}
