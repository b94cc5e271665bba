//! Finds inputs that break a reader of foreign bytes: a panic, a hang, or more memory than it may
//! take. For tests alone, on a stable toolchain.
//!
//! A target is an ordinary test that calls [`fuzz`]. `cargo test` tries it for a second, with the same
//! inputs each time; `make fuzz` for as long as one likes, with new ones. What breaks it is kept in
//! `target/fuzz/NAME/`, and tried first from then on until it passes.
//!
//! What is served to others is called with [`storm`]: every call of every service, by everyone.
//!
//! - `SHOAL_FUZZ_SECONDS`: how long each target is tried
//! - `SHOAL_FUZZ_SEED`: a number that tells one run from another
//! - `SHOAL_FUZZ_INPUT`: a file to try alone

#![allow(clippy::print_stderr, clippy::panic)]

pub mod archives;
mod mutate;
mod random_message;
mod rpc_calls;
mod subprocess;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub use mutate::Random;
pub use random_message::{Call, Schema, Words};
pub use rpc_calls::{BETWEEN_NODES, Caller, FOR_PEOPLE, probe, storm};
pub use subprocess::{Test, alone, limited};

/// Inputs that have shown something new and are built upon; further ones replace them.
const MOST: usize = 2000;

/// What is tried.
pub struct Target {
    /// The test that calls.
    pub test: Test,
    /// A folder of inputs to begin with, below the crate's.
    pub corpus: PathBuf,
    /// Bytes that one input may make it take.
    pub memory: usize,
    /// Pieces that inputs are made of.
    pub words: &'static [&'static [u8]],
    /// Where the format has blocks, their length; else 1.
    pub block: usize,
    /// An input from nothing, if the corpus is not enough to begin with.
    pub make: fn(&mut Random) -> Vec<u8>,
    /// Sets right what the format checks first, such as checksums.
    pub mend: fn(&mut [u8]),
}

/// Tries a reader on the corpus, on what broke it before, and on inputs made of both. It returns what
/// it made of an input in words: an input with a new answer is built upon.
///
/// # Panics
///
/// When an input breaks it.
pub fn fuzz(target: &Target, mut reader: impl FnMut(&[u8]) -> String) {
    let kept = subprocess::scratch().join(target.test.name);
    fs::create_dir_all(&kept).expect("the build's folder can be written to");
    let current = kept.join("current");
    let passed = alone(target.test, || run(target, &kept, &current, &mut reader));
    if !passed {
        let number = (0..).find(|n| !kept.join(format!("broke-{n}")).exists()).unwrap_or(0);
        let input = kept.join(format!("broke-{number}"));
        // Without an input, it broke before the first one.
        let _ = fs::rename(&current, &input);
        panic!(
            "{} breaks on {}; try it again with\n    SHOAL_FUZZ_INPUT={1} cargo test -p {} {0}",
            target.test.name,
            input.display(),
            target.test.package
        );
    }
    let _ = fs::remove_file(current);
}

fn run(target: &Target, kept: &Path, current: &Path, reader: &mut impl FnMut(&[u8]) -> String) {
    let file = File::create(current).expect("the build's folder can be written to");
    let mut attempt = |input: &[u8]| {
        // It has to be on record before it can do harm.
        let noted = file.set_len(0).and_then(|()| file.write_all_at(input, 0));
        noted.expect("the build's folder can be written to");
        limited(target.memory, || reader(input))
    };
    if let Some(path) = std::env::var_os("SHOAL_FUZZ_INPUT") {
        let input = fs::read(&path).expect("SHOAL_FUZZ_INPUT names a file");
        eprintln!("{}: {}", target.test.name, attempt(&input));
        return;
    }
    for path in files(kept).iter().filter(|path| *path != current) {
        attempt(&fs::read(path).unwrap_or_default());
        // It has passed.
        let _ = fs::remove_file(path);
    }
    let mut known = BTreeSet::new();
    let mut inputs: Vec<Vec<u8>> =
        files(&target.corpus).iter().map(|path| fs::read(path).unwrap_or_default()).collect();
    assert!(!inputs.is_empty(), "there is no corpus in {}", target.corpus.display());
    for input in &inputs {
        known.insert(shape(&attempt(input)));
    }
    let mut random = Random::new(number("SHOAL_FUZZ_SEED", 1));
    let end = Instant::now() + Duration::from_secs(number("SHOAL_FUZZ_SECONDS", 1));
    let mut count = 0u64;
    while Instant::now() < end {
        let mut input = match random.below(4) {
            0 => (target.make)(&mut random),
            _ => random.pick(&inputs).clone(),
        };
        if random.below(8) > 0 {
            random.mutate(&mut input, &inputs, target.words, target.block);
        }
        if random.below(16) > 0 {
            (target.mend)(&mut input);
        }
        count += 1;
        if known.insert(shape(&attempt(&input))) {
            match inputs.len() {
                MOST.. => *random.pick_mut(&mut inputs) = input,
                _ => inputs.push(input),
            }
        }
    }
    eprintln!("{}: {count} inputs, {} different answers", target.test.name, known.len());
}

/// What a variable says; `default` without one.
#[must_use]
pub fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries.map(|entry| entry.path()).collect();
    files.sort();
    files
}

/// An answer without what differs from input to input: names in quotes, and numbers.
fn shape(answer: &str) -> String {
    let plain = answer.split('"').step_by(2).collect::<String>();
    plain.chars().filter(|character| !character.is_ascii_digit()).take(200).collect()
}

#[cfg(test)]
mod tests {
    use super::{alone, limited};

    #[test]
    fn a_panic_is_seen() {
        assert!(!alone(crate::test!("a_panic_is_seen"), || panic!("on purpose")));
    }

    #[test]
    fn too_much_memory_is_seen() {
        let passed = alone(crate::test!("too_much_memory_is_seen"), || {
            let taken = limited(1 << 20, || vec![1u8; 2 << 20]);
            assert_eq!(taken.len(), 2 << 20);
        });
        assert!(!passed);
    }

    #[test]
    fn what_keeps_to_its_limits_passes() {
        let passed = alone(crate::test!("what_keeps_to_its_limits_passes"), || {
            assert_eq!(limited(3 << 20, || vec![1u8; 2 << 20]).len(), 2 << 20);
        });
        assert!(passed);
    }
}
