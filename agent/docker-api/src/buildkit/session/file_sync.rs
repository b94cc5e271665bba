//! The receiving side of fsutil's protocol: the client lists a directory, and then sends the files
//! that are requested, several at a time.

use http::{HeaderMap, HeaderName};
use shoal_files::archive::Kind;
use shoal_files::truncate_text::excerpt_bytes;
use tonic::Status;

use super::connection::{Call, Session, metadata_value};
use super::messages::{Packet, Stat};

const DIFF_COPY: &str = "/moby.filesync.v1.FileSync/DiffCopy";
/// Maximum memory for a listing, enough for about a million files.
const MAX_LISTING_BYTES: usize = 192 << 20;
const MAX_PATH_BYTES: usize = 4096;
/// Maximum number of values of a filter. A [`HeaderMap`] has a limited capacity.
const MAX_PATTERNS: usize = 10_000;

impl Session {
    /// Starts to read `paths` and their symlink targets from the client's directory `name`.
    /// Without `paths`, it reads all files.
    pub(super) fn read_directory(
        &self,
        name: &str,
        paths: &[String],
        excluded: &[String],
    ) -> Result<Call<Packet>, Status> {
        // The client would take a leading `!` for a negation, and it trims spaces.
        let is_pattern = |path: &String| !path.starts_with('!') && path.trim() == path.as_str();
        let mut metadata = HeaderMap::new();
        append(&mut metadata, "dir-name", &[name.to_owned()])?;
        append(&mut metadata, "exclude-patterns", excluded)?;
        if paths.iter().all(is_pattern) {
            append(&mut metadata, "followpaths", paths)?;
        }
        Ok(self.call(DIFF_COPY, metadata))
    }
}

/// Adds the values of `key`. They are only escaped if necessary, because old clients do not decode.
fn append(metadata: &mut HeaderMap, key: &'static str, values: &[String]) -> Result<(), Status> {
    if values.len() > MAX_PATTERNS {
        return Err(Status::invalid_argument(format!("more than {MAX_PATTERNS} file patterns")));
    }
    let is_plain =
        values.iter().flat_map(|value| value.bytes()).all(|b| (b' '..=b'~').contains(&b));
    for value in values {
        let escaped: String = form_urlencoded::byte_serialize(value.as_bytes()).collect();
        metadata.append(key, metadata_value(if is_plain { value } else { &escaped })?);
    }
    if !is_plain && let Ok(flag) = HeaderName::try_from(format!("{key}-encoded")) {
        metadata.insert(flag, 1_u16.into());
    }
    Ok(())
}

impl Call<Packet> {
    /// Receives the next packet, which must be of the given kind.
    pub(super) async fn packet(&mut self, kind: i32) -> Result<Packet, Status> {
        let packet = self.receive().await?;
        match packet.kind {
            Packet::ERROR => {
                let message = &packet.data[..packet.data.len().min(MAX_PATH_BYTES)];
                Err(Status::aborted(String::from_utf8_lossy(message)))
            }
            found if found == kind => Ok(packet),
            _ => Err(unexpected_packet()),
        }
    }

    /// Receives the listing. The index of a file is its ID.
    pub(super) async fn list(&mut self) -> Result<Vec<Stat>, Status> {
        let (mut files, mut memory) = (Vec::new(), 0);
        while let Some(mut file) = self.packet(Packet::STAT).await?.stat {
            check(&files, &file)?;
            file.xattrs.clear();
            memory += size_of::<Stat>() + file.path.len() + file.link.len();
            if memory > MAX_LISTING_BYTES {
                let message = "it has too many files; exclude some in .dockerignore";
                return Err(Status::resource_exhausted(message));
            }
            files.push(file);
        }
        Ok(files)
    }

    /// Tells the client that no more files are needed, and waits for its confirmation.
    pub(super) async fn finish(mut self) -> Result<(), Status> {
        self.send(Packet::new(Packet::FINISH, 0)).await;
        self.packet(Packet::FINISH).await?;
        self.close().await
    }
}

fn components(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

/// Returns the index of `path` in a listing.
pub(super) fn find(files: &[Stat], path: &[u8]) -> Option<usize> {
    files.binary_search_by(|file| components(&file.path).cmp(components(path))).ok()
}

/// Checks that `file` continues a sorted tree. No entry can then replace another, lie below a
/// symlink or leave the root.
fn check(earlier: &[Stat], file: &Stat) -> Result<(), Status> {
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && !name.contains(&0);
    let kind_of = |path: &[u8]| find(earlier, path).map(|index| earlier[index].kind());
    let parent = file.path.iter().rposition(|byte| *byte == b'/').map(|end| &file.path[..end]);
    let reason = if file.path.len().max(file.link.len()) > MAX_PATH_BYTES {
        "has too long a path"
    } else if !components(&file.path).all(is_name) {
        "is not a path inside the context"
    } else if earlier.last().is_some_and(|last| components(&last.path).ge(components(&file.path))) {
        "is listed twice or out of order"
    } else if parent.is_some_and(|parent| kind_of(parent) != Some(Kind::Directory)) {
        "is not in a listed directory"
    } else if file.kind() == Kind::HardLink && kind_of(&file.link) != Some(Kind::File) {
        "is a hard link to a file that is not listed"
    } else {
        return Ok(());
    };
    Err(invalid_file(file, reason))
}

/// Checks the number of bytes received. The client sends a file that it cannot open as empty.
pub(super) fn check_readable(file: &Stat, received: u64) -> Result<(), Status> {
    match received == 0 && file.size > 0 {
        true => Err(invalid_file(file, "is unreadable or was removed; check its permissions")),
        false => Ok(()),
    }
}

pub(super) fn invalid_file(file: &Stat, reason: &str) -> Status {
    Status::invalid_argument(format!("{:?} {reason}", excerpt_bytes(&file.path)))
}

pub(super) fn unexpected_packet() -> Status {
    Status::invalid_argument("the client sent an unexpected packet")
}
