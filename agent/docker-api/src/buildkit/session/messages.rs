//! The messages of the session services, with only the fields in use.

use std::collections::BTreeMap;

use bytes::Bytes;
use shoal_files::archive::{Entry, Kind};

pub(super) const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// The file types in Go's `fs.FileMode`. A character device also has the bit of a block device.
const TYPE_BITS: [(Kind, u32); 5] = [
    (Kind::Directory, 1 << 31),
    (Kind::Symlink, 1 << 27),
    (Kind::CharDevice, (1 << 26) | (1 << 21)),
    (Kind::BlockDevice, 1 << 26),
    (Kind::Fifo, 1 << 25),
];
/// The setuid, setgid and sticky bits on Linux and in Go.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// A chunk of a byte stream. Also any other message whose only field is a string or bytes.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct BytesMessage {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) data: Bytes,
}

/// `moby.filesync.v1.CredentialsResponse`. Without a username, the secret is an identity token.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct CredentialsResponse {
    #[prost(string, tag = "1")]
    pub(super) username: String,
    #[prost(string, tag = "2")]
    pub(super) secret: String,
}

/// `fsutil.types.Packet`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Packet {
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
    #[prost(message, optional, tag = "2")]
    pub(super) stat: Option<Stat>,
    /// The position of a file in the listing.
    #[prost(uint32, tag = "3")]
    pub(super) id: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) data: Bytes,
}

impl Packet {
    /// Lists a file. Without `stat`, it ends the listing.
    pub(super) const STAT: i32 = 0;
    /// Asks for the contents of a file.
    pub(super) const REQUEST: i32 = 1;
    /// Carries the next chunk of a file. Without `data`, it ends the file.
    pub(super) const DATA: i32 = 2;
    /// Ends the transfer. The receiver sends it first.
    pub(super) const FINISH: i32 = 3;
    /// Aborts the transfer with the message in `data`.
    pub(super) const ERROR: i32 = 4;

    pub(super) fn new(kind: i32, id: u32) -> Self {
        Self { kind, id, ..Self::default() }
    }

    pub(super) fn listing(stat: Option<Stat>) -> Self {
        Self { stat, ..Self::new(Self::STAT, 0) }
    }

    pub(super) fn chunk(id: u32, data: &[u8]) -> Self {
        Self { data: Bytes::copy_from_slice(data), ..Self::new(Self::DATA, id) }
    }
}

/// `fsutil.types.Stat`. Paths are bytes, because Go does not require strings to be UTF-8.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Stat {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) path: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub(super) mode: u32,
    #[prost(uint64, tag = "5")]
    pub(super) size: u64,
    /// Nanoseconds since the Unix epoch.
    #[prost(int64, tag = "6")]
    pub(super) mtime: i64,
    /// The target of a symlink, or the first path of a hard-linked file.
    #[prost(bytes = "vec", tag = "7")]
    pub(super) link: Vec<u8>,
    #[prost(uint32, tag = "8")]
    pub(super) major: u32,
    #[prost(uint32, tag = "9")]
    pub(super) minor: u32,
    #[prost(btree_map = "string, bytes", tag = "10")]
    pub(super) xattrs: BTreeMap<String, Vec<u8>>,
}

impl Stat {
    pub(super) fn kind(&self) -> Kind {
        let regular = if self.link.is_empty() { Kind::File } else { Kind::HardLink };
        let special = TYPE_BITS.into_iter().find(|&(_, bits)| self.mode & bits == bits);
        special.map_or(regular, |(kind, _)| kind)
    }

    /// Returns the tar entry for `size` bytes of contents. The builder takes neither owners nor
    /// xattrs from a context.
    pub(super) fn to_entry(&self, size: u64) -> Entry {
        let special = SPECIAL_BITS.into_iter().filter(|&(_, go)| self.mode & go != 0);
        Entry {
            kind: self.kind(),
            path: self.path.clone(),
            link: self.link.clone(),
            mode: special.fold(self.mode & 0o777, |mode, (linux, _)| mode | linux),
            uid: 0,
            gid: 0,
            mtime: (self.mtime / NANOS_PER_SECOND, 0),
            size,
            device: (self.major, self.minor),
            xattrs: BTreeMap::new(),
            sparse: None,
        }
    }

    pub(super) fn from_entry(entry: &Entry) -> Self {
        let kind = TYPE_BITS.into_iter().find(|&(kind, _)| kind == entry.kind);
        let mode = kind.map_or(0, |(_, bits)| bits) | (entry.mode & 0o777);
        let special = SPECIAL_BITS.into_iter().filter(|&(linux, _)| entry.mode & linux != 0);
        let xattrs = entry.xattrs.clone().into_iter();
        let xattrs =
            xattrs.filter_map(|(name, value)| Some((String::from_utf8(name).ok()?, value)));
        Self {
            path: entry.path.strip_suffix(b"/").unwrap_or(&entry.path).to_vec(),
            mode: special.fold(mode, |mode, (_, go)| mode | go),
            size: entry.size,
            mtime: entry.mtime.0.saturating_mul(NANOS_PER_SECOND),
            link: entry.link.clone(),
            major: entry.device.0,
            minor: entry.device.1,
            xattrs: xattrs.collect(),
        }
    }
}
