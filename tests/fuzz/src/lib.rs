//! A test-only fuzzer for stable Rust. Finds inputs that make a parser panic, hang or exceed its
//! memory limit.
//!
//! A target is an ordinary test that calls [`fuzz`]. `cargo test` runs it for one second with a
//! fixed seed, and `make fuzz` runs it longer with new seeds. Failing inputs are saved in
//! `target/fuzz/NAME/` and replayed first until they pass.
//!
//! [`fuzz_services`] fuzzes gRPC APIs by calling every RPC as every kind of client.
//!
//! - `SHOAL_FUZZ_SECONDS`: how long to run each target
//! - `SHOAL_FUZZ_SEED`: random seed
//! - `SHOAL_FUZZ_INPUT`: a single input file to replay
//! - `SHOAL_FUZZ_EXPORT`: a directory that receives the seeds and the dictionary for AFL++, which
//!   then runs each of its inputs as a replay (`scripts/fuzz-guided.sh`)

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
pub use random_message::{Call, Dictionary, Schema};
pub use rpc_calls::{CLUSTER_SERVICES, Caller, LOCAL_SERVICES, fuzz_services, probe};
pub use subprocess::{Test, run_isolated, with_limits};

/// Maximum number of inputs kept for mutation. Further inputs replace random entries.
const MAX_INPUTS: usize = 2000;
/// Number of generated inputs that AFL++ gets besides the corpus.
const GENERATED_SEEDS: usize = 50;
/// The exit code of a failed test, which AFL++ is told to count as a crash.
const PANIC_EXIT_CODE: i32 = 101;

/// Configuration of a fuzz target.
pub struct Target {
    /// The calling test.
    pub test: Test,
    /// Directory of seed inputs.
    pub corpus: PathBuf,
    /// Memory limit per input in bytes.
    pub memory: usize,
    /// Dictionary of tokens used in mutations.
    pub words: &'static [&'static [u8]],
    /// Block size of the format in bytes, or 1 if it has no blocks.
    pub block: usize,
    /// Generates a new input to supplement the corpus.
    pub generate: fn(&mut Random) -> Vec<u8>,
    /// Repairs fields such as checksums so that an input passes early validation.
    pub fixup: fn(&mut [u8]),
}

/// Runs `reader` on earlier failures, the corpus, and generated or mutated inputs. `reader` returns
/// a description of its result, and inputs that produce a new result are kept for further mutation.
///
/// # Panics
///
/// Panics if an input makes `reader` panic, hang or exceed the memory limit.
pub fn fuzz(target: &Target, mut reader: impl FnMut(&[u8]) -> String) {
    if let Some(dir) = std::env::var_os("SHOAL_FUZZ_EXPORT") {
        return export(target, Path::new(&dir)).expect("SHOAL_FUZZ_EXPORT should be writable");
    }
    let failures_dir = subprocess::scratch().join(target.test.name);
    fs::create_dir_all(&failures_dir).expect("target directory should be writable");
    let current = failures_dir.join("current");
    let passed = run_isolated(target.test, || run(target, &failures_dir, &current, &mut reader));
    if !passed {
        let number = (0..).find(|n| !failures_dir.join(format!("broke-{n}")).exists()).unwrap_or(0);
        let input = failures_dir.join(format!("broke-{number}"));
        // The file is missing if the failure happened before the first input.
        let _ = fs::rename(&current, &input);
        panic!(
            "{} failed on {}; reproduce with\n    SHOAL_FUZZ_INPUT={1} cargo test -p {} {0}",
            target.test.name,
            input.display(),
            target.test.package
        );
    }
    let _ = fs::remove_file(current);
}

fn run(
    target: &Target,
    failures_dir: &Path,
    current: &Path,
    reader: &mut impl FnMut(&[u8]) -> String,
) {
    // The code under test may catch a panic to fail only one call. It is still a bug.
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print(info);
        std::process::exit(PANIC_EXIT_CODE);
    }));

    let file = File::create(current).expect("target directory should be writable");
    let mut attempt = |input: &[u8]| {
        // Save the input first, because it may abort the process.
        let saved = file.set_len(0).and_then(|()| file.write_all_at(input, 0));
        saved.expect("target directory should be writable");
        with_limits(target.memory, || reader(input))
    };
    if let Some(path) = std::env::var_os("SHOAL_FUZZ_INPUT") {
        let input = fs::read(&path).expect("SHOAL_FUZZ_INPUT must name a readable file");
        eprintln!("{}: {}", target.test.name, attempt(&input));
        // AFL++ cannot repair the checksums that its mutations break.
        let mut repaired = input.clone();
        (target.fixup)(&mut repaired);
        if repaired != input {
            eprintln!("{}, repaired: {}", target.test.name, attempt(&repaired));
        }
        return;
    }
    for path in files(failures_dir).iter().filter(|path| *path != current) {
        attempt(&fs::read(path).unwrap_or_default());
        // The input no longer fails.
        let _ = fs::remove_file(path);
    }
    let mut known = BTreeSet::new();
    let mut inputs: Vec<Vec<u8>> =
        files(&target.corpus).iter().map(|path| fs::read(path).unwrap_or_default()).collect();
    assert!(!inputs.is_empty(), "there is no corpus in {}", target.corpus.display());
    for input in &inputs {
        known.insert(fingerprint(&attempt(input)));
    }
    let mut random = Random::new(env_number("SHOAL_FUZZ_SEED", 1));
    let end = Instant::now() + Duration::from_secs(env_number("SHOAL_FUZZ_SECONDS", 1));
    let mut count = 0u64;
    while Instant::now() < end {
        let mut input = match random.below(4) {
            0 => (target.generate)(&mut random),
            _ => random.pick(&inputs).clone(),
        };
        if random.below(8) > 0 {
            random.mutate(&mut input, &inputs, target.words, target.block);
        }
        if random.below(16) > 0 {
            (target.fixup)(&mut input);
        }
        count += 1;
        if known.insert(fingerprint(&attempt(&input))) {
            match inputs.len() {
                MAX_INPUTS.. => *random.pick_mut(&mut inputs) = input,
                _ => inputs.push(input),
            }
        }
    }
    eprintln!("{}: {count} inputs, {} distinct results", target.test.name, known.len());
}

/// Writes the corpus and generated inputs to `dir/seeds`, and the words to `dir/dictionary`.
fn export(target: &Target, dir: &Path) -> std::io::Result<()> {
    let mut random = Random::new(1);
    let corpus = files(&target.corpus).into_iter().filter_map(|path| fs::read(path).ok());
    let seeds = corpus.chain((0..GENERATED_SEEDS).map(|_| (target.generate)(&mut random)));
    let words = target.words.iter().map(|word| word.to_vec());
    for (name, inputs) in [("seeds", Vec::from_iter(seeds)), ("dictionary", words.collect())] {
        fs::create_dir_all(dir.join(name))?;
        for (number, input) in inputs.iter().enumerate() {
            fs::write(dir.join(name).join(number.to_string()), input)?;
        }
    }
    Ok(())
}

/// Reads a number from environment variable `name`. Returns `default` if it is unset or invalid.
#[must_use]
pub fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries.map(|entry| entry.path()).collect();
    files.sort();
    files
}

/// Normalizes a result by removing quoted strings and digits.
fn fingerprint(result: &str) -> String {
    let plain = result.split('"').step_by(2).collect::<String>();
    plain.chars().filter(|character| !character.is_ascii_digit()).take(200).collect()
}

#[cfg(test)]
mod tests {
    use super::{run_isolated, with_limits};

    #[test]
    fn a_panic_is_seen() {
        assert!(!run_isolated(crate::test!(), || panic!("on purpose")));
    }

    #[test]
    fn too_much_memory_is_seen() {
        let passed = run_isolated(crate::test!(), || {
            let taken = with_limits(1 << 20, || vec![1u8; 2 << 20]);
            assert_eq!(taken.len(), 2 << 20);
        });
        assert!(!passed);
    }

    #[test]
    fn what_keeps_to_its_limits_passes() {
        let passed = run_isolated(crate::test!(), || {
            assert_eq!(with_limits(3 << 20, || vec![1u8; 2 << 20]).len(), 2 << 20);
        });
        assert!(passed);
    }
}
