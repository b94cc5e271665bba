//! Cache of upstream DNS responses, honoring record TTLs (RFC 1035, section 3.2.1) and negative
//! caching (RFC 2308). The caller supplies the current time.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

use hickory_proto::op::{Header, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

/// Maximum time to cache a response, regardless of its TTL.
const MAX_TTL: Duration = Duration::from_secs(3600);
/// Maximum time to cache a negative response. Short, because the name may be created at any time.
const MAX_NEGATIVE_TTL: Duration = Duration::from_secs(60);
/// Maximum cache size in bytes.
const MAX_BYTES: usize = 1 << 20;
/// Estimated overhead per entry in bytes.
const OVERHEAD: usize = 256;
/// Maximum size of a cached response in bytes. Decoding time can be quadratic in the size, because
/// compression pointers can form chains.
const MAX_RESPONSE_BYTES: usize = 1232;

/// A two-generation cache. When the young generation reaches half the capacity, it replaces the old
/// one. This avoids scanning for expired entries.
#[derive(Debug)]
pub(super) struct Cache<K> {
    young: Generation<K>,
    old: Generation<K>,
}

#[derive(Debug)]
struct Generation<K> {
    entries: HashMap<K, Entry>,
    /// Total size of the entries, including overhead.
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    response: Vec<u8>,
    /// Offsets of the TTL fields in the response.
    ttl_offsets: Vec<usize>,
    cached_at: Instant,
    expires_at: Instant,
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
    /// Returns the cached response with its TTLs reduced by its age. The caller must replace the
    /// message ID.
    pub(super) fn get(&self, key: &K, now: Instant) -> Option<Vec<u8>> {
        let mut candidates = [&self.young, &self.old]
            .into_iter()
            .filter_map(|generation| generation.entries.get(key));
        let entry = candidates.find(|entry| now < entry.expires_at)?;
        let age = now.saturating_duration_since(entry.cached_at).as_secs();
        let mut response = entry.response.clone();
        for at in &entry.ttl_offsets {
            let field = response.get_mut(*at..)?.first_chunk_mut()?;
            let remaining_ttl = u64::from(u32::from_be_bytes(*field)).saturating_sub(age);
            *field = u32::try_from(remaining_ttl).unwrap_or(u32::MAX).to_be_bytes();
        }
        Some(response)
    }

    /// Stores a response if it is cacheable.
    pub(super) fn put(&mut self, key: K, response: &[u8], now: Instant) {
        let Some((ttl_offsets, lifetime)) = lifetime(response) else { return };
        if lifetime.is_zero() {
            return;
        }
        let response = response.to_vec();
        let entry = Entry { response, ttl_offsets, cached_at: now, expires_at: now + lifetime };
        if self.young.bytes + entry.cost() > MAX_BYTES / 2 {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.bytes += entry.cost();
        let before = self.young.entries.insert(key, entry);
        self.young.bytes -= before.map(|before| before.cost()).unwrap_or_default();
    }
}

/// Returns the offsets of the TTL fields and how long the response may be cached, or `None` if it
/// is not cacheable.
fn lifetime(response: &[u8]) -> Option<(Vec<usize>, Duration)> {
    if response.len() > MAX_RESPONSE_BYTES {
        return None;
    }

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

    let mut ttl_offsets = Vec::new();
    let mut shortest = None;
    // Negative caching TTL, from the SOA record.
    let mut negative_ttl = None;
    for _ in 0..answers + others {
        // The TTL follows the name, the type and the class (RFC 1035, section 4.1.3).
        let mut lookahead = decoder.clone(u16::try_from(decoder.index()).ok()?);
        Name::read(&mut lookahead).ok()?;
        let ttl_offset = lookahead.index() + 4;
        let record = Record::read(&mut decoder).ok()?;
        // The TTL field of an OPT record holds flags (RFC 6891, section 6.1.3).
        if record.record_type() != RecordType::OPT {
            ttl_offsets.push(ttl_offset);
            shortest = Some(shortest.unwrap_or(record.ttl).min(record.ttl));
        }
        if let RData::SOA(soa) = &record.data {
            negative_ttl = Some(soa.minimum.min(record.ttl));
        }
    }

    let lifetime = |seconds: u32, max: Duration| Duration::from_secs(seconds.into()).min(max);
    match (answers, code) {
        (1.., ResponseCode::NoError) => Some((ttl_offsets, lifetime(shortest?, MAX_TTL))),
        _ => Some((ttl_offsets, lifetime(negative_ttl?, MAX_NEGATIVE_TTL))),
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

    fn cached_seconds(response: &[u8]) -> Option<u64> {
        let mut cache = Cache::default();
        let now = Instant::now();
        cache.put((), response, now);
        let second = |second: &u64| cache.get(&(), now + Duration::from_secs(*second)).is_none();
        (0..10_000).find(second).filter(|seconds| *seconds > 0)
    }

    #[test]
    fn caches_for_shortest_ttl() {
        assert_eq!(cached_seconds(&response(ResponseCode::NoError, &[300, 20], None)), Some(20));
        assert_eq!(cached_seconds(&response(ResponseCode::NoError, &[300, 0], None)), None);
        assert_eq!(cached_seconds(&response(ResponseCode::NoError, &[9_000], None)), Some(3600));
    }

    #[test]
    fn caches_negative_response_for_soa_ttl() {
        assert_eq!(
            cached_seconds(&response(ResponseCode::NXDomain, &[], Some((40, 30)))),
            Some(30)
        );
        assert_eq!(
            cached_seconds(&response(ResponseCode::NXDomain, &[], Some((10, 30)))),
            Some(10)
        );
        assert_eq!(
            cached_seconds(&response(ResponseCode::NoError, &[], Some((900, 900)))),
            Some(60)
        );
        assert_eq!(cached_seconds(&response(ResponseCode::NoError, &[], None)), None);
        assert_eq!(cached_seconds(&response(ResponseCode::ServFail, &[300], None)), None);
    }

    #[test]
    fn decrements_ttls() {
        let mut cache = Cache::default();
        let now = Instant::now();
        cache.put(1, &response(ResponseCode::NoError, &[300, 20], None), now);
        let later = cache.get(&1, now + Duration::from_secs(15)).unwrap();
        let records = Message::from_vec(&later).unwrap().answers;
        assert_eq!(records.iter().map(|record| record.ttl).collect::<Vec<_>>(), [285, 5]);
        assert_eq!(cache.get(&2, now), None);
    }

    #[test]
    fn evicts_oldest_entries_when_full() {
        let mut cache = Cache::default();
        let now = Instant::now();
        assert!(lifetime(&response(ResponseCode::NoError, &[300; 100], None)).is_none());
        let large = response(ResponseCode::NoError, &[300; 70], None);
        for _ in 0..3 {
            (0..10).for_each(|key| cache.put(key, &large, now));
        }
        assert_eq!(
            cache.young.bytes,
            10 * (large.len() + OVERHEAD),
            "replacing an entry must not grow the cache"
        );
        (0..1000).for_each(|key| cache.put(key, &large, now));
        assert!(cache.young.bytes + cache.old.bytes <= MAX_BYTES);
        assert!(cache.get(&0, now).is_none());
        assert!((980..1000).all(|key| cache.get(&key, now).is_some()));
    }

    #[test]
    fn does_not_cache_malformed_response() {
        let whole = response(ResponseCode::NoError, &[300], Some((40, 30)));
        for length in 0..whole.len() {
            assert_eq!(cached_seconds(&whole[..length]), None, "cut at {length}");
        }
        assert_eq!(cached_seconds(&[0xff; 64]), None);
    }
}
