//! Decompresses layers. The format is detected from magic bytes, because media types are often
//! wrong.

use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

use bzip2::bufread::MultiBzDecoder;
use shoal_files::archive::has_tar_header;

use super::LayerError;
use super::decompression_limit::{ARCHIVE_ALLOWANCE, LimitedDecoder};
use super::xz::XzReader;

/// How a layer is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum Compression {
    None,
    Gzip,
    Zstd,
}

/// Maximum zstd window size as a power of two (128 MiB). This is what the highest `zstd` level
/// uses, and the most that `zstd` accepts by default.
const MAX_WINDOW: u32 = 27;

/// The number of bytes that [`Compression::detect`] needs: one tar header.
pub(crate) const PEEK_LEN: usize = 512;

impl Compression {
    /// Detects the compression format from its magic number. Fails on unsupported formats.
    pub(super) fn detect(start: &[u8]) -> Result<Self, LayerError> {
        // A tar archive starts with a file name, which can look like a magic number.
        if has_tar_header(start) {
            return Ok(Self::None);
        }
        match start {
            [0x1f, 0x8b, ..] => Ok(Self::Gzip),
            // A frame, or a skippable frame before it (RFC 8878, 3.1).
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Ok(Self::Zstd),
            [b'B', b'Z', b'h', ..] => Err(LayerError::Compression("bzip2")),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Err(LayerError::Compression("xz")),
            [0x04, 0x22, 0x4d, 0x18, ..] => Err(LayerError::Compression("lz4")),
            _ => Ok(Self::None),
        }
    }

    /// Returns a reader that decompresses `source`.
    pub(super) fn reader<'a>(self, source: impl BufRead + 'a) -> io::Result<Box<dyn Read + 'a>> {
        Ok(match self {
            Self::None => Box::new(source),
            Self::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(source)),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(source)?;
                decoder.window_log_max(MAX_WINDOW)?;
                Box::new(decoder)
            }
        })
    }

    /// Returns the OCI layer media type for this compression format.
    pub(crate) const fn media_type(self) -> oci_spec::image::MediaType {
        match self {
            Self::None => oci_spec::image::MediaType::ImageLayer,
            Self::Gzip => oci_spec::image::MediaType::ImageLayerGzip,
            Self::Zstd => oci_spec::image::MediaType::ImageLayerZstd,
        }
    }
}

/// Compression formats that are accepted for user archives but have no layer media type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ArchiveCompression {
    Bzip2,
    Xz,
}

impl ArchiveCompression {
    pub(crate) fn detect(start: &[u8]) -> Option<Self> {
        if has_tar_header(start) {
            return None;
        }
        match start {
            [b'B', b'Z', b'h', ..] => Some(Self::Bzip2),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Xz),
            _ => None,
        }
    }
}

/// Returns a reader that decompresses gzip, zstd, xz or bzip2 and passes other input through.
/// Beyond 32 GiB of output, reads fail if the compression ratio exceeds gzip's maximum.
///
/// # Errors
///
/// Fails if the input cannot be read or uses an unsupported compression format.
pub fn decompress<'a>(mut source: impl Read + 'a) -> Result<Box<dyn Read + 'a>, LayerError> {
    let failed = |compression| {
        move |source: io::Error| LayerError::Decode { compression, source: source.into() }
    };
    let mut start = Vec::new();
    let peeked = source.by_ref().take(PEEK_LEN as u64).read_to_end(&mut start);
    peeked.map_err(failed(Compression::None))?;

    let archive_format = ArchiveCompression::detect(&start);
    let compression = match archive_format {
        None => Compression::detect(&start)?,
        Some(_) => Compression::None,
    };

    let plain =
        LimitedDecoder::new(io::Cursor::new(start).chain(source), ARCHIVE_ALLOWANCE, |packed| {
            let whole = BufReader::with_capacity(64 << 10, packed);
            match archive_format {
                Some(ArchiveCompression::Bzip2) => {
                    Ok(Box::new(MultiBzDecoder::new(whole)) as Box<dyn Read>)
                }
                Some(ArchiveCompression::Xz) => Ok(Box::new(XzReader::new(whole)?)),
                None => compression.reader(whole),
            }
        });
    Ok(Box::new(plain.map_err(failed(compression))?))
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::None => "plain",
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        })
    }
}
