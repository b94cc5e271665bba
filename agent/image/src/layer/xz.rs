//! Decompresses xz streams (tukaani.org/xz/xz-file-format.txt).

use std::io::{self, BufRead, ErrorKind, Read};

use liblzma::bufread::XzDecoder;
use liblzma::stream::{CONCATENATED, Error, Stream};

/// Decoder memory limit in bytes: twice the dictionary size of `xz -9`, plus overhead.
const MAX_MEMORY: u64 = 129 << 20;

/// An xz decoder that accepts concatenated streams with zero padding (section 2.2, "Stream
/// Padding").
pub(super) struct XzReader<R>(XzDecoder<R>);

impl<R: BufRead> XzReader<R> {
    pub(super) fn new(source: R) -> io::Result<Self> {
        let stream = Stream::new_stream_decoder(MAX_MEMORY, CONCATENATED)?;
        Ok(Self(XzDecoder::new_stream(source, stream)))
    }
}

impl<R: BufRead> Read for XzReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| {
            let message = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                Some(Error::MemLimit) => {
                    format!("the xz data requires more than {} MiB of memory", MAX_MEMORY >> 20)
                }
                Some(inner) => format!("the xz data is damaged: {inner}"),
                None if error.kind() == ErrorKind::UnexpectedEof => {
                    return io::Error::new(error.kind(), "the xz data is truncated");
                }
                None => return error,
            };
            io::Error::new(ErrorKind::InvalidData, message)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The output of `printf data | xz`.
    const DATA: &[u8] = b"\xfd7zXZ\0\0\x04\xe6\xd6\xb4F\x02\0!\x01\x16\0\0\0t/\xe5\xa3\x01\0\x03data\0\x7foF\x9d\x92\x9f)\xc3\0\x01\x1c\x04o,\x9c\xc1\x1f\xb6\xf3}\x01\0\0\0\0\x04YZ";
    /// Like `DATA`, but declaring a 256 MiB dictionary.
    const LARGE: &[u8] = b"\xfd7zXZ\0\0\x04\xe6\xd6\xb4F\x02\0!\x01 \0\0\0\x09\x88\xa5v\x01\0\x03data\0\x7foF\x9d\x92\x9f)\xc3\0\x01\x1c\x04o,\x9c\xc1\x1f\xb6\xf3}\x01\0\0\0\0\x04YZ";

    fn read(bytes: &[u8]) -> io::Result<String> {
        let mut text = String::new();
        XzReader::new(io::BufReader::with_capacity(3, bytes))?.read_to_string(&mut text)?;
        Ok(text)
    }

    #[test]
    fn reads_concatenated_streams() {
        assert_eq!(read(&[DATA, &[0; 8], DATA].concat()).unwrap(), "datadata");
        let cut = read(&DATA[..DATA.len() - 1]).unwrap_err();
        assert_eq!(cut.kind(), ErrorKind::UnexpectedEof);
        let mut damaged = DATA.to_vec();
        damaged[27] ^= 1;
        assert!(read(&damaged).unwrap_err().to_string().contains("xz data is damaged"));
    }

    #[test]
    fn a_header_that_ends_within_a_filter_is_damaged() {
        let cut = b"\xfd7zXZ\0\0\0\xff\x12\xd9A\x01\x01\x03\x01\x1b\xb1\x10\xc4";
        assert!(read(cut).unwrap_err().to_string().contains("xz data is damaged"));
    }

    #[test]
    fn rejects_stream_over_memory_limit() {
        assert!(read(LARGE).unwrap_err().to_string().contains("MiB of memory"));
    }
}
