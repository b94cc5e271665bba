//! Protects against decompression bombs, in which a few kilobytes take hours to expand.

use std::cell::Cell;
use std::io::{self, Read};
use std::rc::Rc;

use super::LayerError;

/// Maximum compression ratio, equal to the limit of deflate. Zstd, xz and bzip2 can exceed it, but
/// large inputs do so only in attacks.
const MAX_RATIO: u64 = 1032;
/// Output size in bytes up to which a layer is exempt from the ratio limit.
pub(super) const LAYER_ALLOWANCE: u64 = 1 << 30;
/// Output size in bytes up to which a user archive is exempt. Such archives may start with an empty
/// VM disk image.
pub(super) const ARCHIVE_ALLOWANCE: u64 = 32 << 30;

/// Checks that expanding `packed` bytes to `total` bytes is within the ratio limit or the allowance
/// `allowance`.
pub(super) fn check(packed: u64, total: u64, allowance: u64) -> Result<(), LayerError> {
    match total > packed.saturating_mul(MAX_RATIO).max(allowance) {
        true => Err(LayerError::DecompressionBomb { packed, total }),
        false => Ok(()),
    }
}

/// A reader that counts the compressed bytes consumed by a decoder.
pub(super) struct CountingReader<R> {
    source: R,
    count: Rc<Cell<u64>>,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.count.set(self.count.get() + length as u64);
        Ok(length)
    }
}

/// A decoder wrapper that fails when the compression ratio limit is exceeded.
pub(super) struct LimitedDecoder<D> {
    decoder: D,
    packed: Rc<Cell<u64>>,
    total: u64,
    allowance: u64,
}

impl<D: Read> LimitedDecoder<D> {
    pub(super) fn new<R: Read>(
        source: R,
        allowance: u64,
        decoder: impl FnOnce(CountingReader<R>) -> io::Result<D>,
    ) -> io::Result<Self> {
        let packed = Rc::new(Cell::new(0));
        let decoder = decoder(CountingReader { source, count: Rc::clone(&packed) })?;
        Ok(Self { decoder, packed, total: 0, allowance })
    }
}

impl<D: Read> Read for LimitedDecoder<D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.decoder.read(buffer)?;
        self.total += length as u64;
        check(self.packed.get(), self.total, self.allowance).map_err(io::Error::other)?;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_decompression_bomb() {
        let frame = zstd::encode_all(&vec![0; 64 << 20][..], 1).unwrap();
        let unpack = |frames| {
            let packed = frame.repeat(frames);
            let mut plain =
                LimitedDecoder::new(&packed[..], 256 << 20, zstd::Decoder::new).unwrap();
            io::copy(&mut plain, &mut io::sink())
        };
        assert_eq!(unpack(2).unwrap(), 128 << 20);
        assert!(unpack(5).unwrap_err().to_string().contains("decompression bomb"));
    }
}
