//! Answers of the host's resolvers, for as long as their records allow (RFC 1035, section 3.2.1; RFC 2308
//! for names that are not there). Pure: time comes in.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

use hickory_proto::op::{Header, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

/// Kept at the most, however long their records allow.
const LONGEST: Duration = Duration::from_secs(3600);
/// What is not there may come at any time.
const LONGEST_NONE: Duration = Duration::from_secs(60);
/// Bytes of answers at the same time.
const MOST: usize = 1 << 20;
/// What one costs beside its own bytes.
const OVERHEAD: usize = 256;

/// Two generations: when the younger one has half of the room, it becomes the older one, which goes. So
/// nothing is ever searched for what is over, however many names are asked for once.
#[derive(Debug)]
pub(super) struct Cache<K> {
    young: Generation<K>,
    old: Generation<K>,
}

#[derive(Debug)]
struct Generation<K> {
    entries: HashMap<K, Entry>,
    /// What they cost together.
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    response: Vec<u8>,
    /// Where the records' times to live stand in it.
    lifetimes: Vec<usize>,
    from: Instant,
    until: Instant,
}

impl<K> Default for Generation<K> {
    fn default() -> Self {
        Self { entries: HashMap::new(), bytes: 0 }
    }
}

impl<K> Default for Cache<K> {
    fn default() -> Self {
        Self { young: Generation::default(), old: Generation::default() }
    }
}

impl Entry {
    fn cost(&self) -> usize {
        self.response.len() + OVERHEAD
    }
}

impl<K: Hash + Eq> Cache<K> {
    /// The response as a resolver would give it now; its id is the first asker's.
    pub(super) fn get(&self, key: &K, now: Instant) -> Option<Vec<u8>> {
        let kept = [&self.young, &self.old].into_iter().filter_map(|one| one.entries.get(key));
        let entry = kept.into_iter().find(|entry| now < entry.until)?;
        let age = now.saturating_duration_since(entry.from).as_secs();
        let mut response = entry.response.clone();
        for at in &entry.lifetimes {
            let field = response.get_mut(*at..)?.first_chunk_mut()?;
            let left = u64::from(u32::from_be_bytes(*field)).saturating_sub(age);
            *field = u32::try_from(left).unwrap_or(u32::MAX).to_be_bytes();
        }
        Some(response)
    }

    /// Keeps a response, unless it says that it is not to be kept.
    pub(super) fn put(&mut self, key: K, response: &[u8], now: Instant) {
        let Some((lifetimes, lifetime)) = lifetime(response) else { return };
        if lifetime.is_zero() {
            return;
        }
        let response = response.to_vec();
        let entry = Entry { response, lifetimes, from: now, until: now + lifetime };
        if self.young.bytes + entry.cost() > MOST / 2 {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.bytes += entry.cost();
        let before = self.young.entries.insert(key, entry);
        self.young.bytes -= before.map(|before| before.cost()).unwrap_or_default();
    }
}

/// Where the times to live stand, and how long the whole may be kept; none for what may not.
fn lifetime(response: &[u8]) -> Option<(Vec<usize>, Duration)> {
    let mut decoder = BinDecoder::new(response);
    let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
    let code = metadata.response_code;
    if metadata.truncation || !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
        return None;
    }
    let answers = usize::from(counts.answers);
    let others = usize::from(counts.authorities) + usize::from(counts.additionals);
    for _ in 0..counts.queries {
        Query::read(&mut decoder).ok()?;
    }
    let mut lifetimes = Vec::new();
    let mut shortest = None;
    // How long it is known that there is nothing.
    let mut none = None;
    for _ in 0..answers + others {
        // The TTL follows the name, the type and the class (RFC 1035, section 4.1.3).
        let mut lookahead = decoder.clone(u16::try_from(decoder.index()).ok()?);
        Name::read(&mut lookahead).ok()?;
        let ttl_offset = lookahead.index() + 4;
        let record = Record::read(&mut decoder).ok()?;
        if record.record_type() != RecordType::OPT {
            lifetimes.push(ttl_offset);
            shortest = Some(shortest.unwrap_or(record.ttl).min(record.ttl));
        }
        if let RData::SOA(soa) = &record.data {
            none = Some(soa.minimum.min(record.ttl));
        }
    }
    let lifetime = |seconds: u32, most: Duration| Duration::from_secs(seconds.into()).min(most);
    match (answers, code) {
        (1.., ResponseCode::NoError) => Some((lifetimes, lifetime(shortest?, LONGEST))),
        _ => Some((lifetimes, lifetime(none?, LONGEST_NONE))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
    use hickory_proto::rr::rdata::{A, SOA};
    use hickory_proto::rr::{Name, RData, Record, RecordType};

    fn name() -> Name {
        Name::from_ascii("www.example.").unwrap()
    }

    fn response(code: ResponseCode, answers: &[u32], soa: Option<(u32, u32)>) -> Vec<u8> {
        let mut message = Message::new(7, MessageType::Response, OpCode::Query);
        message.metadata.response_code = code;
        message.add_query(Query::query(name(), RecordType::A));
        for seconds in answers {
            let data = RData::A(A::new(192, 0, 2, 1));
            message.add_answer(Record::from_rdata(name(), *seconds, data));
        }
        if let Some((seconds, least)) = soa {
            let data = RData::SOA(SOA::new(name(), name(), 1, 2, 3, 4, least));
            message.add_authority(Record::from_rdata(name(), seconds, data));
        }
        message.to_vec().unwrap()
    }

    fn kept(response: &[u8]) -> Option<u64> {
        let mut cache = Cache::default();
        let now = Instant::now();
        cache.put((), response, now);
        let second = |second: &u64| cache.get(&(), now + Duration::from_secs(*second)).is_none();
        (0..10_000).find(second).filter(|seconds| *seconds > 0)
    }

    #[test]
    fn an_answer_is_kept_as_long_as_its_shortest_record() {
        assert_eq!(kept(&response(ResponseCode::NoError, &[300, 20], None)), Some(20));
        assert_eq!(kept(&response(ResponseCode::NoError, &[300, 0], None)), None);
        assert_eq!(kept(&response(ResponseCode::NoError, &[9_000], None)), Some(3600));
    }

    #[test]
    fn what_is_not_there_is_kept_as_its_zone_says() {
        assert_eq!(kept(&response(ResponseCode::NXDomain, &[], Some((40, 30)))), Some(30));
        assert_eq!(kept(&response(ResponseCode::NXDomain, &[], Some((10, 30)))), Some(10));
        assert_eq!(kept(&response(ResponseCode::NoError, &[], Some((900, 900)))), Some(60));
        assert_eq!(kept(&response(ResponseCode::NoError, &[], None)), None);
        assert_eq!(kept(&response(ResponseCode::ServFail, &[300], None)), None);
    }

    #[test]
    fn records_say_how_long_they_have_left() {
        let mut cache = Cache::default();
        let now = Instant::now();
        cache.put(1, &response(ResponseCode::NoError, &[300, 20], None), now);
        let later = cache.get(&1, now + Duration::from_secs(15)).unwrap();
        let records = Message::from_vec(&later).unwrap().answers;
        assert_eq!(records.iter().map(|record| record.ttl).collect::<Vec<_>>(), [285, 5]);
        assert_eq!(cache.get(&2, now), None);
    }

    #[test]
    fn no_more_is_kept_than_there_is_room_for_and_the_newest_stay() {
        let mut cache = Cache::default();
        let now = Instant::now();
        let large = response(ResponseCode::NoError, &[300; 1000], None);
        for _ in 0..3 {
            (0..10).for_each(|key| cache.put(key, &large, now));
        }
        assert_eq!(cache.young.bytes, 10 * (large.len() + OVERHEAD), "again is not more");
        (0..1000).for_each(|key| cache.put(key, &large, now));
        assert!(cache.young.bytes + cache.old.bytes <= MOST);
        assert!(cache.get(&0, now).is_none());
        assert!((980..1000).all(|key| cache.get(&key, now).is_some()));
    }

    #[test]
    fn what_is_no_message_is_not_kept() {
        let whole = response(ResponseCode::NoError, &[300], Some((40, 30)));
        for length in 0..whole.len() {
            assert_eq!(kept(&whole[..length]), None, "cut at {length}");
        }
        assert_eq!(kept(&[0xff; 64]), None);
    }
}
