//! Copies stdio between a hijacked connection and a native call.

use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use shoal_docker::detach_keys::Detector;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc;

use crate::response::{Channel, Framing};
use crate::server::{Hijack, RawConnection};

const CHUNK_BYTES: usize = 32 << 10;
/// How long a process may take to read the last input of a client that has left.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long input is discarded after the output has ended. Closing a socket with unread input
/// makes the client's read fail with `ECONNRESET`.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// A message for a process's stdin.
pub(super) enum Input {
    Data(Vec<u8>),
    End,
}

/// How a client's input is forwarded.
pub(super) struct Stdin {
    pub(super) detach_keys: Option<Vec<u8>>,
    /// Whether the end of the input detaches the client instead of closing stdin.
    pub(super) detaches_at_end: bool,
    /// Whether canceling the call loses input in flight. Such a call ends after its request stream.
    pub(super) awaits_delivery: bool,
}

/// Both directions of a native attach or exec call.
pub(super) struct Relay {
    pub(super) stdin: Option<Stdin>,
    pub(super) input: mpsc::Sender<Input>,
    pub(super) output: BoxStream<'static, (Channel, Vec<u8>)>,
    pub(super) framing: Framing,
}

impl Relay {
    pub(super) fn hijack(self) -> Hijack {
        Hijack {
            content_type: self.framing.content_type(),
            session: Box::new(move |connection| self.run(connection).boxed()),
        }
    }

    async fn run(self, RawConnection { stream, early_input, peer }: RawConnection) {
        let Self { stdin, input, mut output, framing } = self;
        let (reader, mut writer) = stream.into_split();
        let mut reader = std::io::Cursor::new(early_input).chain(reader);

        let forward_input = async {
            let Some(stdin) = stdin else { return peer.closed().await };
            let (has_sent, has_detached) = stdin.forward(&mut reader, &input).await;
            if !has_detached {
                let _ = input.send(Input::End).await;
                peer.closed().await;
            }
            drop(input);
            if has_sent && stdin.awaits_delivery {
                tokio::time::sleep(DELIVERY_TIMEOUT).await;
            }
        };
        let forward_output = async {
            while let Some((channel, data)) = output.next().await {
                // Keep draining, or the process could block before it has read all of its input.
                let _ = writer.write_all(&framing.encode(channel, &data)).await;
            }
        };

        tokio::select! {
            () = forward_input => {}
            () = forward_output => {}
            () = peer.closed().then(|()| tokio::time::sleep(DELIVERY_TIMEOUT)) => {}
        }

        drop((output, writer));
        let mut sink = tokio::io::sink();
        let _ = tokio::time::timeout(LINGER_TIMEOUT, tokio::io::copy(&mut reader, &mut sink)).await;
    }
}

impl Stdin {
    /// Forwards all input. Returns whether there was any, and whether the client has detached.
    async fn forward(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        input: &mpsc::Sender<Input>,
    ) -> (bool, bool) {
        let mut detector = self.detach_keys.as_deref().map(Detector::new);
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut has_sent = false;
        while let Ok(count @ 1..) = reader.read(&mut buffer).await {
            let (data, has_detached) = match &mut detector {
                Some(detector) => detector.filter(&buffer[..count]),
                None => (buffer[..count].to_vec(), false),
            };
            // If the process has exited, its remaining output must still be delivered.
            has_sent |= input.send(Input::Data(data)).await.is_ok();
            if has_detached {
                return (has_sent, true);
            }
        }
        (has_sent, self.detaches_at_end)
    }
}
