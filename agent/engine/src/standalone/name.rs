//! Validates container names and generates two-word names, as Docker does.

const ADJECTIVES: [&str; 32] = [
    "amber", "bold", "brave", "bright", "calm", "clear", "cool", "cosy", "deep", "eager", "fair",
    "fast", "fine", "fresh", "gentle", "glad", "golden", "happy", "keen", "kind", "light", "lucky",
    "mild", "neat", "noble", "proud", "quick", "quiet", "silver", "steady", "swift", "warm",
];
const NOUNS: [&str; 32] = [
    "anchovy",
    "barracuda",
    "bass",
    "bream",
    "carp",
    "catfish",
    "cod",
    "dace",
    "dolphin",
    "eel",
    "flounder",
    "goby",
    "grayling",
    "gurnard",
    "haddock",
    "hake",
    "halibut",
    "herring",
    "lamprey",
    "mackerel",
    "marlin",
    "minnow",
    "mullet",
    "perch",
    "pike",
    "plaice",
    "salmon",
    "sardine",
    "sole",
    "sprat",
    "trout",
    "tuna",
];

/// Generates an unused name from a random seed.
pub(super) fn generate(seed: u128, taken: impl Fn(&str) -> bool) -> String {
    let pick = |list: &[&'static str; 32], shift: u32| list[(seed >> shift) as usize % 32];
    let name = format!("{}_{}", pick(&ADJECTIVES, 0), pick(&NOUNS, 5));
    if !taken(&name) {
        return name;
    }
    let numbered = (1u64..).map(|number| format!("{name}{number}"));
    numbered.into_iter().find(|name| !taken(name)).unwrap_or(name)
}

/// Strips the leading slash that `inspect` shows in names.
pub(super) fn strip_slash(name: &str) -> &str {
    name.strip_prefix('/').unwrap_or(name)
}

/// Validates a name by Docker's rule: a letter or digit, followed by letters, digits and `_.-`.
pub(super) fn check(name: &str) -> Result<(), String> {
    let plain = |c: char| c.is_ascii_alphanumeric();
    let good =
        name.starts_with(plain) && name.chars().all(|c| plain(c) || matches!(c, '_' | '.' | '-'));
    if good && name.len() <= 128 {
        return Ok(());
    }
    Err(format!(
        "invalid container name {name:?}: expected 1 to 128 letters, digits, _, . or -, starting \
         with a letter or digit"
    ))
}
