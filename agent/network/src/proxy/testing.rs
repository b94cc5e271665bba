//! Seeded random choices for tests.

/// Returns the next value of a deterministic xorshift generator.
pub(super) fn random(state: &mut u64) -> usize {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    (*state >> 16) as usize
}

/// Returns one of `items`.
pub(super) fn pick<T: Copy>(state: &mut u64, items: &[T]) -> T {
    items[random(state) % items.len()]
}

/// Returns up to `max` generated items.
pub(super) fn some<T, C: FromIterator<T>>(
    state: &mut u64,
    max: usize,
    item: impl Fn(&mut u64) -> T,
) -> C {
    (0..random(state) % (max + 1)).map(|_| item(state)).collect()
}
