//! The `gelf` driver's format: GELF 1.1, compressed and chunked over UDP or NUL-terminated over TCP.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};

use flate2::Compression;
use flate2::bufread::{GzEncoder, ZlibEncoder};
use serde::Serialize;
use shoal_proto::spec::log::{Scheme, TagContext};

use super::LogSource;
use super::collector::{Batch, Format, Line};

const CHUNK_MAGIC: [u8; 2] = [0x1e, 0x0f];
/// Bytes of a message per datagram, so that it fits an Ethernet frame.
const CHUNK_SIZE: usize = 1408;
/// Maximum number of chunks per message, from the GELF specification.
const MAX_CHUNKS: usize = 128;

/// Returns the additional fields, under Docker's names.
pub(super) fn fields(
    container: &TagContext,
    tag: &str,
    args: &[String],
    mut extra: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let standard = [
        ("container_id", container.id.clone()),
        ("container_name", container.name.clone()),
        ("image_id", container.image_id.clone()),
        ("image_name", container.image.clone()),
        ("command", args.join(" ")),
        ("tag", tag.to_owned()),
    ];
    extra.extend(standard.map(|(name, value)| (name.to_owned(), value)));
    let prefixed = |name: String| format!("_{}", name.trim_start_matches('_'));
    extra.into_iter().map(|(name, value)| (prefixed(name), value)).collect()
}

#[derive(Serialize)]
struct Message<'a> {
    version: &'a str,
    host: &'a str,
    short_message: &'a str,
    timestamp: f64,
    level: usize,
    #[serde(flatten)]
    fields: &'a BTreeMap<String, String>,
}

pub(super) struct Gelf {
    host: String,
    fields: BTreeMap<String, String>,
    scheme: Scheme,
    compression: String,
    level: Compression,
}

impl Gelf {
    pub(super) fn new(source: &LogSource, scheme: Scheme) -> Self {
        let level = match source.option("gelf-compression-level") {
            "" => Compression::fast(),
            level => level.parse().map(Compression::new).unwrap_or_default(),
        };
        let compression = source.option("gelf-compression-type").to_owned();
        Self {
            host: source.node.clone(),
            fields: source.fields.clone(),
            scheme,
            compression,
            level,
        }
    }

    fn compress(&self, json: Vec<u8>) -> io::Result<Vec<u8>> {
        let mut compressed = Vec::new();
        match self.compression.as_str() {
            "none" => return Ok(json),
            "zlib" => ZlibEncoder::new(&json[..], self.level).read_to_end(&mut compressed)?,
            _ => GzEncoder::new(&json[..], self.level).read_to_end(&mut compressed)?,
        };
        Ok(compressed)
    }
}

impl Format for Gelf {
    fn encode(&mut self, line: &Line<'_>, batch: &mut Batch) -> io::Result<()> {
        // GELF forbids an empty `short_message`.
        if line.text.is_empty() {
            return Ok(());
        }
        let json = serde_json::to_vec(&Message {
            version: "1.1",
            host: &self.host,
            short_message: line.text,
            timestamp: line.time.as_millis() as f64 / 1000.0,
            level: line.severity(),
            fields: &self.fields,
        })?;

        if self.scheme != Scheme::Udp {
            batch.bytes.extend(json);
            batch.bytes.push(0);
            return Ok(());
        }

        let message = self.compress(json)?;
        let count = message.len().div_ceil(CHUNK_SIZE);
        if count > MAX_CHUNKS {
            batch.oversized += 1;
            return Ok(());
        }
        let id = RandomState::new().hash_one(line.time).to_be_bytes();
        for (index, chunk) in message.chunks(CHUNK_SIZE).enumerate() {
            if count > 1 {
                batch.bytes.extend(CHUNK_MAGIC.into_iter().chain(id));
                batch.bytes.extend([index as u8, count as u8]);
            }
            batch.bytes.extend_from_slice(chunk);
            batch.end_message();
        }
        Ok(())
    }
}
