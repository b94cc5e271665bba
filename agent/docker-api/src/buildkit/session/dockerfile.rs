//! Reads Dockerfiles and ignore files from the client. They are never cached.

use shoal_dockerfile::join_path;
use shoal_files::archive::Kind;
use tonic::Status;

use super::connection::{Call, Session, cannot};
use super::file_sync::{check_readable, find, invalid_file, unexpected_packet};
use super::messages::{Packet, Stat};

const IGNORE_FILE: &str = ".dockerignore";
/// Maximum size of each file. Both must fit in the gRPC message with the build spec.
const MAX_FILE_BYTES: usize = 1536 << 10;
const MAX_SYMLINKS: usize = 40;

/// A Dockerfile from the client.
pub(crate) struct Dockerfile {
    pub(crate) text: String,
    /// The contents of `NAME.dockerignore`, which replaces the context's `.dockerignore`.
    pub(crate) ignore: Option<String>,
}

impl Session {
    /// Reads the Dockerfile `filename` from the client's directory `dir`.
    pub(crate) async fn dockerfile(&self, dir: &str, filename: &str) -> Result<Dockerfile, Status> {
        // The ignore file comes first. The other names are candidates in order of preference.
        let mut names = vec![format!("{filename}{IGNORE_FILE}"), filename.to_owned()];
        if filename == "Dockerfile" {
            names.extend(["dockerfile".to_owned(), "Containerfile".to_owned()]);
        }
        let texts = self.read_texts(dir, &names).await;
        let mut texts = texts.map_err(|status| cannot("read the Dockerfile", &status))?.into_iter();
        let ignore = texts.next().flatten();
        let text = texts.flatten().next().ok_or_else(|| {
            Status::unknown(format!(
                "failed to read dockerfile: open {filename}: no such file or directory"
            ))
        })?;
        Ok(Dockerfile { text, ignore })
    }

    /// Reads `.dockerignore` from the client's directory `dir`. A missing file is empty.
    pub(super) async fn ignore_file(&self, dir: &str) -> Result<String, Status> {
        let texts = self.read_texts(dir, &[IGNORE_FILE.to_owned()]).await;
        let mut texts = texts.map_err(|status| cannot("read .dockerignore", &status))?;
        Ok(texts.pop().flatten().unwrap_or_default())
    }

    /// Returns the contents of each of `names`, in order, or `None` for a missing file.
    async fn read_texts(&self, dir: &str, names: &[String]) -> Result<Vec<Option<String>>, Status> {
        let mut call = self.read_directory(dir, names, &[])?;
        let files = call.list().await?;
        let ids: Vec<Option<usize>> = names.iter().map(|name| resolve(&files, name)).collect();
        let mut texts = Vec::<Option<String>>::new();
        for &id in &ids {
            // The client sends each file only once, but two names may lead to the same file.
            let earlier = ids[..texts.len()].iter().position(|other| *other == id);
            let text = match (id, earlier) {
                (_, Some(index)) => texts[index].clone(),
                (Some(id), None) => Some(read_text(&mut call, id as u32, &files[id]).await?),
                (None, None) => None,
            };
            texts.push(text);
        }
        call.finish().await?;
        Ok(texts)
    }
}

async fn read_text(call: &mut Call<Packet>, id: u32, file: &Stat) -> Result<String, Status> {
    call.send(Packet::new(Packet::REQUEST, id)).await;
    let mut text = Vec::new();
    while text.len() <= MAX_FILE_BYTES {
        let packet = call.packet(Packet::DATA).await?;
        if packet.id != id {
            return Err(unexpected_packet());
        }
        if packet.data.is_empty() {
            check_readable(file, text.len() as u64)?;
            return shoal_dockerfile::decode(&text)
                .map_err(|_| invalid_file(file, "is not valid UTF-8"));
        }
        text.extend_from_slice(&packet.data);
    }
    Err(invalid_file(file, &format!("is larger than {MAX_FILE_BYTES} bytes")))
}

/// Returns the index of the regular file that `name` leads to, following links within the listing.
pub(super) fn resolve(files: &[Stat], name: &str) -> Option<usize> {
    let mut path = join_path("/", name);
    for _ in 0..MAX_SYMLINKS {
        // The longest listed prefix is the file itself, or a symlink on the way to it.
        let ends = path.match_indices('/').skip(1).map(|(end, _)| end).chain([path.len()]);
        let listed = ends.map_while(|end| Some((end, find(files, &path.as_bytes()[1..end])?)));
        let (end, index) = listed.last()?;
        let (prefix, rest) = path.split_at(end);
        let target = format!("{}{rest}", String::from_utf8_lossy(&files[index].link));
        path = match files[index].kind() {
            Kind::File if rest.is_empty() => return Some(index),
            Kind::HardLink => join_path("/", &target),
            Kind::Symlink => join_path(&join_path(prefix, ".."), &target),
            _ => return None,
        };
    }
    None
}

/// Converts an ignore file to the patterns that the client applies.
pub(super) fn exclude_patterns(text: &str) -> Vec<String> {
    let lines = text.trim_start_matches('\u{feff}').lines().filter(|line| !line.starts_with('#'));
    let patterns = lines.map(str::trim).filter_map(|line| {
        let (negation, pattern) = line.strip_prefix('!').map_or(("", line), |rest| ("!", rest));
        // A pattern that leaves the context with `..` loses this root and matches nothing.
        let rooted = join_path("/\0", pattern.trim().trim_start_matches('/'));
        Some(format!("{negation}{}", rooted.strip_prefix("/\0/")?))
    });
    patterns.collect()
}
