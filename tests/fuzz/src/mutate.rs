//! A deterministic random number generator and input mutations.

/// A seeded pseudorandom number generator (xorshift64*).
#[derive(Debug)]
pub struct Random(u64);

impl Random {
    /// Creates a generator. The same seed yields the same sequence.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self((seed ^ 0x9e37_79b9_7f4a_7c15) | 1)
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// Returns a number in `0..end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: usize) -> usize {
        ((u128::from(self.next()) * end as u128) >> 64) as usize
    }

    /// Returns a random element of `items`.
    ///
    /// # Panics
    ///
    /// Panics if `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len())]
    }

    pub(crate) fn pick_mut<'a, T>(&mut self, items: &'a mut [T]) -> &'a mut T {
        let at = self.below(items.len());
        &mut items[at]
    }

    /// Applies a few random mutations: flips bits, inserts dictionary words, and deletes,
    /// duplicates or splices in ranges from other inputs. Ranges are usually aligned to `block`.
    pub(crate) fn mutate(
        &mut self,
        input: &mut Vec<u8>,
        others: &[Vec<u8>],
        words: &[&[u8]],
        block: usize,
    ) {
        for _ in 0..=self.below(5) {
            let at = self.below(input.len() + 1);
            match self.below(8) {
                0 if at < input.len() => input[at] ^= 1 << self.below(8),
                1 if at < input.len() => input[at] = self.next() as u8,
                2 if !words.is_empty() => {
                    let word = *self.pick(words);
                    let end = (at + word.len()).min(input.len());
                    input.splice(at..end, word.iter().copied());
                }
                3 if !words.is_empty() => {
                    let word = *self.pick(words);
                    input.splice(at..at, word.iter().copied());
                }
                4 => {
                    let part = self.random_range(input.len(), block);
                    input.drain(part);
                }
                5 => {
                    let part = input[self.random_range(input.len(), block)].to_vec();
                    let at = at / block * block;
                    input.splice(at..at, part);
                }
                6 => {
                    let other = self.pick(others);
                    let part = other[self.random_range(other.len(), block)].to_vec();
                    let at = at / block * block;
                    input.splice(at..at, part);
                }
                _ if self.below(8) == 0 => input.truncate(at),
                _ => {}
            }
        }
        // Cap the size, since larger inputs only slow the fuzzer down.
        input.truncate(1 << 20);
    }

    /// Returns a random range within `0..length`, usually a few whole blocks.
    fn random_range(&mut self, length: usize, block: usize) -> std::ops::Range<usize> {
        let block = if self.below(8) == 0 { 1 } else { block };
        let start = self.below(length + 1) / block * block;
        let count = (1 + self.below(8)) * if block == 1 { 1 + self.below(16) } else { block };
        start..(start + count).min(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_are_determined_by_seed() {
        let run = |seed| {
            let mut random = Random::new(seed);
            let others = vec![b"0123456789".repeat(200)];
            let mut input = others[0].clone();
            (0..500).for_each(|_| random.mutate(&mut input, &others, &[b"word"], 512));
            input
        };
        assert_eq!(run(7), run(7));
        assert_ne!(run(7), run(8));
    }
}
