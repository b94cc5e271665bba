//! Devices that others' files bring: those of an image, an archive, a folder that is copied.
//!
//! A container's device rules hold for its own processes. Whoever else comes to its files opens what he finds there: a
//! login of the host's, by `/proc/PID/root` or by a folder that he is sent through a socket. So only what harms nobody
//! is made as what it is. Any other device gets a number that opens nothing and says what it was; archives have it as
//! that again.

use rustix::fs::{Dev, FileType, major, makedev, minor};

/// Character devices that every container may make and open: null, zero, full, random, urandom, tty, ptmx; and net/tun,
/// which makes devices in the container's own network, and those for `NET_ADMIN` alone. Not the console, as in Docker:
/// it is the host's, with what is typed there.
pub const HARMLESS: [(u32, u32); 8] =
    [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 2), (10, 200)];

/// Major number of the terminals of pts(4), which open nowhere but in their own file system.
pub const TERMINALS: u32 = 136;

/// Major number that no driver has (the kernel's devices.txt, "Unnamed devices").
pub const NOBODYS: u32 = 0;

/// Drivers have major numbers below 512 (`CHRDEV_MAJOR_MAX`, `BLKDEV_MAJOR_MAX`), and XFS keeps 18 bits of a minor one.
const BITS: u32 = 9;
/// The first that is too high for one of the two.
const END: u32 = 1 << BITS;

/// Whether it is one that every container may open.
#[must_use]
pub fn is_harmless(kind: FileType, number: Dev) -> bool {
    let (major, minor) = (major(number), minor(number));
    kind == FileType::CharacterDevice && (major == TERMINALS || HARMLESS.contains(&(major, minor)))
}

/// The number that a device of others' is made with. Overlayfs's whiteouts stay what they are.
#[must_use]
pub fn inert(kind: FileType, number: Dev) -> Dev {
    let (major, minor) = (major(number), minor(number));
    if is_harmless(kind, number) || major == NOBODYS {
        number
    } else if major < END && minor < END {
        makedev(NOBODYS, major << BITS | minor)
    } else {
        // Images have none like it; what it was is lost.
        makedev(NOBODYS, 1)
    }
}

/// The number that it had before that. One that only looks like it stays: no two files are the same in an archive.
#[must_use]
pub fn original(kind: FileType, number: Dev) -> Dev {
    let before = makedev(minor(number) >> BITS, minor(number) % END);
    if major(number) == NOBODYS && inert(kind, before) == number { before } else { number }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_harms_nobody_stays_what_it_is() {
        let (block, character) = (FileType::BlockDevice, FileType::CharacterDevice);
        for (kind, number) in [
            (character, (0, 0)),
            (character, (1, 3)),
            (character, (5, 2)),
            (character, (136, 7)),
            // What /dev/urandom would be, if it were not harmless.
            (character, (0, 521)),
            (FileType::Fifo, (0, 0)),
        ] {
            let number = makedev(number.0, number.1);
            assert_eq!((inert(kind, number), original(kind, number)), (number, number));
        }
        // A disk with the numbers of /dev/null, the memory, the console, the first and the last that there can be.
        for (kind, number) in [
            (block, (1, 3)),
            (character, (1, 1)),
            (character, (5, 1)),
            (block, (8, 0)),
            (block, (511, 511)),
        ] {
            let number = makedev(number.0, number.1);
            let made = inert(kind, number);
            assert_eq!(major(made), NOBODYS);
            assert!((END..END << BITS).contains(&minor(made)), "{made:x}");
            assert_eq!((inert(kind, made), original(kind, made)), (made, number));
        }
        for number in [makedev(259, 512), makedev(512, 0), makedev(4095, 1 << 19)] {
            let made = inert(block, number);
            assert_eq!((major(made), original(block, made)), (NOBODYS, made));
        }
    }
}
