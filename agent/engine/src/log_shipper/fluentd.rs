//! The `fluentd` driver's format: the Forward mode of the Forward Protocol Specification v1.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io;

use rmp::encode::{write_array_len, write_ext_meta, write_map_len, write_str, write_uint};
use shoal_proto::spec::log::TagContext;

use super::LogSource;
use super::collector::{Batch, Format, Line};

/// The MessagePack extension type of a time with nanoseconds.
const EVENT_TIME: i8 = 0;

/// Returns the constant fields of a record, under Docker's names.
pub(super) fn fields(
    container: &TagContext,
    mut extra: BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    extra.retain(|name, _| name != "log" && name != "source");
    extra.insert("container_id".to_owned(), container.id.clone());
    extra.insert("container_name".to_owned(), format!("/{}", container.name));
    extra
}

pub(super) struct Forward {
    tag: String,
    fields: BTreeMap<String, String>,
    has_nanoseconds: bool,
    requests_ack: bool,
}

impl Forward {
    pub(super) fn new(source: &LogSource) -> Self {
        Self {
            tag: source.tag.clone(),
            fields: source.fields.clone(),
            has_nanoseconds: source.option("fluentd-sub-second-precision") == "true",
            requests_ack: source.option("fluentd-request-ack") == "true",
        }
    }
}

impl Format for Forward {
    fn max_line(&self) -> usize {
        128 << 10
    }

    fn encode(&mut self, line: &Line<'_>, batch: &mut Batch) -> io::Result<()> {
        let out = &mut batch.bytes;
        write_array_len(out, 2)?;
        if self.has_nanoseconds {
            write_ext_meta(out, 8, EVENT_TIME)?;
            out.extend((line.time.as_secs() as u32).to_be_bytes());
            out.extend(line.time.subsec_nanos().to_be_bytes());
        } else {
            write_uint(out, line.time.as_secs())?;
        }
        write_map_len(out, self.fields.len() as u32 + 2)?;
        let fields = self.fields.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        for (name, value) in fields.chain([("source", line.stream()), ("log", line.text)]) {
            write_str(out, name)?;
            write_str(out, value)?;
        }
        batch.end_message();
        Ok(())
    }

    /// Wraps the encoded entries in one message: `[tag, entries, options]`.
    fn finish(&mut self, batch: &mut Batch) -> io::Result<()> {
        let entries = std::mem::take(&mut batch.bytes);
        let out = &mut batch.bytes;
        write_array_len(out, 3)?;
        write_str(out, &self.tag)?;
        write_array_len(out, batch.ends.len() as u32)?;
        out.extend(entries);
        write_map_len(out, u32::from(self.requests_ack))?;
        if self.requests_ack {
            let chunk = format!("{:024x}", RandomState::new().hash_one(&self.tag));
            write_str(out, "chunk")?;
            write_str(out, &chunk)?;
            batch.ack = chunk.into_bytes();
        }
        batch.ends = vec![batch.bytes.len()];
        Ok(())
    }
}
