//! Copies a directory that a container can write to into one that can become a layer.

use std::fs::DirBuilder;
use std::io::{self, BufReader, BufWriter};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::thread;

use crate::concurrency::cancel::CancelToken;
use crate::error::{ImageError, is_full};
use crate::layer::{Archive, LayerError, PackLimit, extract_layer, pack_untrusted};

/// Capacity in bytes of the pipe, and of the buffer on each side of it.
const BUFFER_SIZE: usize = 256 << 10;

/// Copies a layer by packing and extracting it, so that it matches a pulled layer. Concurrent
/// writes may or may not be included. `excluded` lists paths to omit, without a leading slash.
pub(crate) fn copy_layer(
    from: &Path,
    to: &Path,
    excluded: &[&str],
    stop: &CancelToken,
) -> Result<(), ImageError> {
    let io = |error| ImageError::io("copy", from, error);
    DirBuilder::new().mode(0o755).create(to).map_err(io)?;
    let (reader, writer) = io::pipe().map_err(io)?;
    // With the default capacity, the two threads take turns. The copy still works if this fails.
    let _ = rustix::pipe::fcntl_setpipe_size(&writer, BUFFER_SIZE);

    let (packed, extracted) = thread::scope(|scope| {
        let packing = scope.spawn(move || {
            let limit = PackLimit::new(from, || stop.check().is_ok());
            let limit = limit.map_err(|error| ImageError::io("read", from, error))?;
            let output = BufWriter::with_capacity(BUFFER_SIZE, limit.wrap(writer));
            let packed = pack_untrusted(from, excluded, output, |found| limit.check_file(found));
            packed.map(drop).map_err(ImageError::from)
        });
        let mut archive = Archive::new(BufReader::with_capacity(BUFFER_SIZE, reader));
        let extracted = extract_layer(&mut archive, to).map_err(LayerError::from);
        // Close the pipe so that the packing thread does not block forever.
        drop(archive);
        (packing.join(), extracted)
    });

    match (packed, extracted) {
        (Ok(Ok(())), Ok(_)) => Ok(()),
        // A disk error during extraction closes the pipe, so it explains any packing error.
        (_, Err(source)) if source.local_io_error().is_some() => {
            match source.local_io_error().is_some_and(is_full) {
                true => Err(ImageError::DiskFull { path: to.to_owned() }),
                false => Err(ImageError::Commit { source }),
            }
        }
        (Ok(Err(error)), _) => Err(error),
        (_, Err(source)) => Err(ImageError::Commit { source }),
        (Err(_), _) => Err(ImageError::Interrupted(from.display().to_string())),
    }
}
