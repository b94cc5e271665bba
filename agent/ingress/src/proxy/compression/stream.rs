//! Compresses a body as it streams.
//!
//! The encoder is flushed whenever the task has nothing more to send, without any timer. Work is
//! done in small slices, between which the thread serves its other connections.

use std::io::{self, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::{Body, Frame};
use tokio::task::JoinHandle;
use zstd::stream::raw::CParameter;

use super::Encoding;
use crate::proxy::budget::{Account, Charge};

const GZIP_LEVEL: u32 = 4;
const ZSTD_LEVEL: i32 = 3;
/// A window of 64 KiB and small tables. The level's defaults take more than 3 MiB.
pub(super) const ZSTD_PARAMETERS: [CParameter; 3] =
    [CParameter::WindowLog(16), CParameter::HashLog(15), CParameter::ChainLog(14)];
/// Memory of either encoder.
pub(super) const ENCODER_BYTES: usize = 768 << 10;
/// Memory of the uncompressed data between the task and the encoder.
const MAX_INPUT_BYTES: u64 = 384 << 10;
/// Amount of input after which other connections get a turn.
const SLICE_BYTES: usize = 16 << 10;
/// Maximum number of turns that the connection to the task gets before a flush. It delivers only
/// one chunk per turn, even if it has received more, and flushing every chunk compresses badly.
const MAX_TURNS_PER_FLUSH: u8 = 16;

enum Codec {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

/// An encoder whose memory counts against a client.
pub(super) struct Encoder {
    codec: Codec,
    _charge: Charge,
}

impl Encoder {
    /// Creates an encoder for exactly `length` bytes, if that is known.
    pub(super) fn new(
        encoding: Encoding,
        length: Option<u64>,
        account: Arc<Account>,
    ) -> io::Result<Self> {
        let codec = match encoding {
            Encoding::Gzip => {
                Codec::Gzip(Box::new(GzEncoder::new(Vec::new(), Compression::new(GZIP_LEVEL))))
            }
            Encoding::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL)?;
                ZSTD_PARAMETERS
                    .into_iter()
                    .try_for_each(|parameter| encoder.set_parameter(parameter))?;
                encoder.set_pledged_src_size(length)?;
                Codec::Zstd(encoder)
            }
        };
        let input_bytes = length.unwrap_or(u64::MAX).min(MAX_INPUT_BYTES) as usize;
        Ok(Self { codec, _charge: account.charge(ENCODER_BYTES + input_bytes) })
    }

    fn writer(&mut self) -> &mut dyn Write {
        match &mut self.codec {
            Codec::Gzip(encoder) => encoder,
            Codec::Zstd(encoder) => encoder,
        }
    }

    fn output(&mut self) -> &mut Vec<u8> {
        match &mut self.codec {
            Codec::Gzip(encoder) => encoder.get_mut(),
            Codec::Zstd(encoder) => encoder.get_mut(),
        }
    }

    fn finish(self) -> io::Result<Vec<u8>> {
        match self.codec {
            Codec::Gzip(encoder) => (*encoder).finish(),
            Codec::Zstd(encoder) => encoder.finish(),
        }
    }
}

/// The compressed form of a body. If that body fails, the compressed stream stays incomplete.
pub(in crate::proxy) struct Compressed<B> {
    source: B,
    /// The encoder, until the data has ended.
    encoder: Option<Encoder>,
    /// Data that the encoder has yet to receive.
    input: Bytes,
    trailers: Option<Frame<Bytes>>,
    bytes_in_turn: usize,
    /// The remaining turns before a flush, if the encoder has unflushed data.
    turns_until_flush: Option<u8>,
    /// Finishes once the other connections have had their turn.
    pause: Option<JoinHandle<()>>,
}

impl<B: Body<Data = Bytes, Error = io::Error> + Unpin> Compressed<B> {
    pub(super) fn new(source: B, encoder: Encoder) -> Self {
        Self {
            source,
            encoder: Some(encoder),
            input: Bytes::new(),
            trailers: None,
            bytes_in_turn: 0,
            turns_until_flush: None,
            pause: None,
        }
    }

    /// Returns the next compressed chunk, or `None` after the last.
    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<Vec<u8>>>> {
        while let Some(encoder) = &mut self.encoder {
            if let Some(pause) = &mut self.pause {
                ready!(Pin::new(pause).poll(context)).map_err(io::Error::other)?;
                self.pause = None;
            }

            if encoder.output().len() >= SLICE_BYTES {
                return Poll::Ready(Ok(Some(std::mem::take(encoder.output()))));
            }
            if self.bytes_in_turn >= SLICE_BYTES {
                self.end_turn();
                continue;
            }

            if !self.input.is_empty() {
                let slice = self.input.split_to(self.input.len().min(SLICE_BYTES));
                encoder.writer().write_all(&slice)?;
                self.bytes_in_turn += slice.len();
                self.turns_until_flush.get_or_insert(MAX_TURNS_PER_FLUSH);
                continue;
            }

            match Pin::new(&mut self.source).poll_frame(context)? {
                Poll::Ready(Some(frame)) if frame.is_data() => {
                    self.input = frame.into_data().unwrap_or_default();
                }
                Poll::Ready(trailers) => {
                    self.trailers = trailers;
                    break;
                }
                Poll::Pending => {
                    let Some(turns) = self.turns_until_flush.take() else { return Poll::Pending };
                    // While data keeps arriving, give the task another turn before flushing.
                    if turns > 0 && self.bytes_in_turn > 0 {
                        self.turns_until_flush = Some(turns - 1);
                        self.end_turn();
                        continue;
                    }
                    encoder.writer().flush()?;
                    return Poll::Ready(Ok(Some(std::mem::take(encoder.output()))));
                }
            }
        }
        Poll::Ready(self.encoder.take().map(Encoder::finish).transpose())
    }

    /// Pauses until the runtime has polled its sockets and other tasks. Yielding in place would not
    /// ensure that, because an HTTP/1 connection polls its body several times in one turn.
    fn end_turn(&mut self) {
        self.bytes_in_turn = 0;
        self.pause = Some(tokio::spawn(tokio::task::yield_now()));
    }
}

impl<B: Body<Data = Bytes, Error = io::Error> + Unpin> Body for Compressed<B> {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let this = self.get_mut();
        let data = ready!(this.poll_data(context))?;
        let frame = data.map(|data| Frame::data(Bytes::from(data)));
        Poll::Ready(frame.or_else(|| this.trailers.take()).map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.trailers.is_none()
    }
}
