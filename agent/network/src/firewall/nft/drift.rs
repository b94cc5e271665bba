//! Whether the tables are as this engine has left them.

use std::time::{Duration, Instant};

use super::{generation, list};
use crate::model::firewall::Family;

/// Learning what large tables look like takes seconds: no more of the time than one part in as many.
const REST: u32 = 20;

/// What is known of the rules as they were put in force.
#[derive(Debug, Default)]
pub(super) struct Seal {
    /// The host's number of changes since when nobody has touched anything.
    generation: Option<u32>,
    /// What the tables looked like then; none until they were looked at.
    listing: Option<String>,
    /// They are not learned before.
    rests_until: Option<Instant>,
}

impl Seal {
    /// The engine itself has just changed the rules.
    pub(super) fn renew(&mut self) {
        self.generation = generation().ok();
        self.listing = None;
    }

    /// The same in one transaction since that generation, which counts one: when somebody else has
    /// changed something in between, what there is now is not to be trusted.
    pub(super) fn renew_since(&mut self, before: Option<u32>) {
        self.renew();
        let expected = before.map(|before| before.wrapping_add(1));
        self.generation = self.generation.filter(|now| Some(*now) == expected);
    }

    /// As the host has it now.
    pub(super) fn now() -> Option<u32> {
        generation().ok()
    }

    /// Somebody has changed the tables. One look costs a system call while nobody changes any rules
    /// of the host's.
    pub(super) async fn is_broken(&mut self, table: &str, families: &[Family]) -> bool {
        let Ok(now) = generation() else { return false };
        let untouched = self.generation == Some(now);
        let begin = Instant::now();
        let rests = self.rests_until.is_some_and(|until| begin < until);
        // A change of somebody else's meanwhile makes them anew, whatever it was.
        if untouched && (self.listing.is_some() || rests) {
            return false;
        }
        let mut listing = Some(String::new());
        for family in families {
            let one = list(*family, table).await;
            listing = listing.zip(one).map(|(all, one)| all + &one);
        }
        self.rests_until = Some(begin + begin.elapsed().min(Duration::from_secs(10)) * REST);
        // Else it is of another time.
        let is_of_now = generation().is_ok_and(|then| then == now);
        if listing.is_some() && is_of_now && (untouched || listing == self.listing) {
            self.generation = Some(now);
            self.listing = listing;
            return false;
        }
        is_of_now
    }
}
