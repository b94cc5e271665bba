//! Receives the lines of the request logs from the proxy, which cannot open files.

use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use crate::proxy::RequestRecord;

/// Maximum size in bytes of an encoded record, well above what a request can cause.
const MAX_RECORD_BYTES: u64 = 16 << 10;

/// Stores a line of a request log. It may block.
pub type RequestSink = Arc<dyn Fn(RequestRecord) + Send + Sync>;

/// Returns a socket for the proxy. A thread passes its records to `sink` until the proxy closes it.
pub(super) fn connect(sink: RequestSink) -> io::Result<UnixStream> {
    let (own, for_proxy) = UnixStream::pair()?;
    for_proxy.set_nonblocking(true)?;
    std::thread::Builder::new()
        .name("request-log".to_owned())
        .spawn(move || receive(own, &sink))?;
    Ok(for_proxy)
}

fn receive(proxy: UnixStream, sink: &RequestSink) {
    let mut proxy = BufReader::new(proxy);
    let mut line = Vec::new();
    while let Ok(1..) = proxy.by_ref().take(MAX_RECORD_BYTES).read_until(b'\n', &mut line) {
        // The last record is incomplete if the proxy was killed.
        if let Ok(record) = serde_json::from_slice(&line) {
            sink(record);
        }
        line.clear();
    }
}
