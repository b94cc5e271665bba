//! How much of the answers one sender has while others ask too: one that asks without end is not to keep them
//! waiting. Alone, it has as many as there can be. Pure: time comes in.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Answers for one sender in each [`WINDOW`] while others ask: 10,000 a second.
const MOST: u32 = 500;
const WINDOW: Duration = Duration::from_millis(50);
/// Who has asked so recently may ask again: most of its questions may be lost among the other's.
const RECENT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Pace {
    window: Option<Instant>,
    asked: HashMap<IpAddr, u32>,
    /// Who has asked last, and the last one before who was somebody else.
    last: Option<(IpAddr, Instant)>,
    other: Option<(IpAddr, Instant)>,
}

impl Pace {
    /// Whether a question that comes now is to be answered.
    pub(super) fn admits(&mut self, sender: IpAddr, now: Instant) -> bool {
        let is_recent = |then: Instant, span| now.saturating_duration_since(then) < span;
        if self.last.is_some_and(|(last, _)| last != sender) {
            self.other = self.last;
        }
        self.last = Some((sender, now));
        if !self.window.is_some_and(|window| is_recent(window, WINDOW)) {
            self.window = Some(now);
            self.asked.clear();
        }
        let asked = self.asked.entry(sender).or_default();
        *asked += 1;
        *asked <= MOST || !self.other.is_some_and(|(_, then)| is_recent(then, RECENT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GREEDY: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));
    const OTHER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 3));

    /// Of a hundred thousand questions in a second, those that are answered.
    fn flood(pace: &mut Pace, from: Instant) -> usize {
        let at = |number: u32| from + Duration::from_micros(10) * number;
        (0..100_000).filter(|number| pace.admits(GREEDY, at(*number))).count()
    }

    #[test]
    fn one_alone_has_all_answers_and_beside_others_its_share() {
        let mut pace = Pace::default();
        let start = Instant::now();
        assert_eq!(flood(&mut pace, start), 100_000);
        let second = start + Duration::from_secs(1);
        assert!(pace.admits(OTHER, second));
        let answered = flood(&mut pace, second);
        assert!((9_000..=11_000).contains(&answered), "{answered}");
        assert!(pace.admits(OTHER, second + Duration::from_secs(1)), "it has asked twice");
        let later = second + Duration::from_secs(3);
        assert_eq!(flood(&mut pace, later), 100_000, "nobody else has asked for a while");
    }
}
