//! Neutralizes device nodes from untrusted images, archives and copied directories.
//!
//! A container's device cgroup restricts only its own processes. A local user could still open its
//! device nodes through `/proc/PID/root` or a directory descriptor passed over a socket. Therefore
//! only harmless devices are created with their real numbers. Any other device gets a number that
//! has no driver and encodes the original, which is restored when archiving.

use rustix::fs::{Dev, FileType, major, makedev, minor};

/// Character devices that every container may create and open: null, zero, full, random, urandom,
/// tty, ptmx and net/tun. net/tun needs `NET_ADMIN` and affects only the container's network
/// namespace. Unlike in Docker, the console is excluded because it exposes the host's console
/// input.
pub const HARMLESS: [(u32, u32); 8] =
    [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 2), (10, 200)];

/// Major number of pts(4) terminals, which can be opened only on devpts.
pub const PTS_MAJOR: u32 = 136;

/// Major number unused by drivers (the kernel's devices.txt, "Unnamed devices").
pub const UNNAMED_MAJOR: u32 = 0;

/// Bits used to encode each of the major and minor numbers. Driver majors are below 512
/// (`CHRDEV_MAJOR_MAX`, `BLKDEV_MAJOR_MAX`), and XFS stores 18 bits of a minor number.
const BITS: u32 = 9;
/// Exclusive upper bound of the major and minor numbers that can be encoded.
const ENCODING_LIMIT: u32 = 1 << BITS;

/// Returns whether every container may open this device.
#[must_use]
pub fn is_harmless(kind: FileType, number: Dev) -> bool {
    let (major, minor) = (major(number), minor(number));
    kind == FileType::CharacterDevice && (major == PTS_MAJOR || HARMLESS.contains(&(major, minor)))
}

/// Returns the number with which to create an untrusted device node. Harmless devices and overlayfs
/// whiteouts are unchanged.
#[must_use]
pub fn inert(kind: FileType, number: Dev) -> Dev {
    let (major, minor) = (major(number), minor(number));
    if is_harmless(kind, number) || major == UNNAMED_MAJOR {
        number
    } else if major < ENCODING_LIMIT && minor < ENCODING_LIMIT {
        makedev(UNNAMED_MAJOR, major << BITS | minor)
    } else {
        // Too large to encode, so the original number is lost. Real images have no such devices.
        makedev(UNNAMED_MAJOR, 1)
    }
}

/// Reverses [`inert`]. A number that `inert` would not have produced is unchanged, so distinct
/// devices stay distinct in an archive.
#[must_use]
pub fn original(kind: FileType, number: Dev) -> Dev {
    let before = makedev(minor(number) >> BITS, minor(number) % ENCODING_LIMIT);
    if major(number) == UNNAMED_MAJOR && inert(kind, before) == number { before } else { number }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_harmless_devices_keep_their_number() {
        let (block, character) = (FileType::BlockDevice, FileType::CharacterDevice);
        for (kind, number) in [
            (character, (0, 0)),
            (character, (1, 3)),
            (character, (5, 2)),
            (character, (136, 7)),
            // The encoding that /dev/urandom would get if it were not harmless.
            (character, (0, 521)),
            (FileType::Fifo, (0, 0)),
        ] {
            let number = makedev(number.0, number.1);
            assert_eq!((inert(kind, number), original(kind, number)), (number, number));
        }
        // A block device numbered like /dev/null, /dev/mem, the console, the first disk and the
        // largest encodable number.
        for (kind, number) in [
            (block, (1, 3)),
            (character, (1, 1)),
            (character, (5, 1)),
            (block, (8, 0)),
            (block, (511, 511)),
        ] {
            let number = makedev(number.0, number.1);
            let encoded = inert(kind, number);
            assert_eq!(major(encoded), UNNAMED_MAJOR);
            assert!(
                (ENCODING_LIMIT..ENCODING_LIMIT << BITS).contains(&minor(encoded)),
                "{encoded:x}"
            );
            assert_eq!((inert(kind, encoded), original(kind, encoded)), (encoded, number));
        }
        for number in [makedev(259, 512), makedev(512, 0), makedev(4095, 1 << 19)] {
            let encoded = inert(block, number);
            assert_eq!((major(encoded), original(block, encoded)), (UNNAMED_MAJOR, encoded));
        }
    }
}
