//! Messages of DNS as they are sent (RFC 1035, section 4). Of a query is read what an answer takes, and the
//! response is written behind the question, which it repeats: that costs less than to receive and to send it.
//! Pure.

pub(super) const HEADER: usize = 12;

/// Types of records.
pub(super) const A: u16 = 1;
pub(super) const SOA: u16 = 6;
pub(super) const PTR: u16 = 12;
pub(super) const AAAA: u16 = 28;
pub(super) const OPT: u16 = 41;
/// Transfers of a zone: of its changes (RFC 1995), and of all of it.
pub(super) const IXFR: u16 = 251;
pub(super) const AXFR: u16 = 252;
pub(super) const ANY: u16 = 255;
const INTERNET: u16 = 1;

/// What has become of a question.
pub(super) const NO_ERROR: u8 = 0;
pub(super) const FORMAT_ERROR: u8 = 1;
pub(super) const SERVER_FAILURE: u8 = 2;
pub(super) const NO_NAME: u8 = 3;
pub(super) const NOT_IMPLEMENTED: u8 = 4;

/// Flags in the third byte of the header, and in the fourth.
pub(super) const RESPONSE: u8 = 0x80;
const OPERATION: u8 = 0x78;
const AUTHORITATIVE: u8 = 0x04;
const TRUNCATED: u8 = 0x02;
const RECURSION_DESIRED: u8 = 0x01;
const RECURSION_AVAILABLE: u8 = 0x80;

/// Answers are not to be kept: an endpoint that goes is gone from the next answer on.
const TTL: u32 = 0;
/// What fits into a datagram without EDNS (RFC 1035, section 2.3.4).
const PLAIN_LIMIT: u16 = 512;
/// What is offered with EDNS: no fragments on any usual path.
const EDNS_LIMIT: u16 = 1232;
/// Where the name of the first question begins, as a pointer.
const QUESTION: u16 = 0xc000 | HEADER as u16;

/// What somebody asks, or answers.
pub(super) struct Query<'a> {
    /// The header and the questions.
    asked: &'a [u8],
    pub(super) id: u16,
    pub(super) questions: u16,
    /// The type of records that the last question is for.
    pub(super) kind: u16,
    /// The longest datagram that the sender takes, where it says so (RFC 6891, section 6.2.3).
    payload: Option<u16>,
}

impl<'a> Query<'a> {
    /// None for what is no message.
    pub(super) fn read(packet: &'a [u8]) -> Option<Self> {
        let header: &[u8; HEADER] = packet.first_chunk()?;
        let [id, _, questions, records @ ..]: [u16; HEADER / 2] =
            std::array::from_fn(|at| u16::from_be_bytes([header[2 * at], header[2 * at + 1]]));
        let (mut end, mut kind) = (HEADER, 0);
        for _ in 0..questions {
            let fixed = after_name(packet, end)?;
            kind = u16::from_be_bytes(*packet.get(fixed..)?.first_chunk()?);
            end = fixed + 4;
        }
        let asked = packet.get(..end)?;
        let mut payload = None;
        for _ in 0..records.into_iter().map(u32::from).sum::<u32>() {
            let record = Record::read(packet, end)?;
            if record.kind == OPT && payload.replace(record.class).is_some() {
                return None;
            }
            end = record.end;
        }
        Some(Self { asked, id, questions, kind, payload })
    }

    pub(super) fn is_response(&self) -> bool {
        self.asked[2] & RESPONSE != 0
    }

    /// Whether it asks for records, and for nothing else.
    pub(super) fn is_standard(&self) -> bool {
        self.asked[2] & OPERATION == 0
    }

    /// What the first question is about, in lower case and without a final dot. None for a name that can't be
    /// written like this: no network has one.
    pub(super) fn name(&self) -> Option<String> {
        let mut rest = self.asked.get(HEADER..)?;
        let mut name = String::with_capacity(rest.len());
        loop {
            let (length, labels) = rest.split_first()?;
            if *length == 0 {
                return Some(name);
            }
            let (label, after) = labels.split_at_checked((*length).into())?;
            if !label.iter().all(|byte| byte.is_ascii_graphic() && *byte != b'.') {
                return None;
            }
            if !name.is_empty() {
                name.push('.');
            }
            name.extend(label.iter().map(|byte| char::from(byte.to_ascii_lowercase())));
            rest = after;
        }
    }
}

/// To a query.
pub(super) struct Response<'a> {
    query: &'a Query<'a>,
    bytes: Vec<u8>,
    answers: u16,
}

impl<'a> Response<'a> {
    pub(super) fn new(query: &'a Query<'a>, code: u8) -> Self {
        // With room for an answer or two, and EDNS.
        let mut bytes = Vec::with_capacity(query.asked.len() + 64);
        bytes.extend(query.asked);
        bytes[2] = bytes[2] & (OPERATION | RECURSION_DESIRED) | RESPONSE;
        bytes[3] = RECURSION_AVAILABLE | code;
        bytes[6..HEADER].fill(0);
        Self { query, bytes, answers: 0 }
    }

    /// Says that it is from who knows best.
    pub(super) fn authoritative(mut self) -> Self {
        self.bytes[2] |= AUTHORITATIVE;
        self
    }

    /// A record for the name that was asked for.
    pub(super) fn add(&mut self, kind: u16, data: &[u8]) {
        let Ok(length) = u16::try_from(data.len()) else { return };
        self.bytes.extend([QUESTION, kind, INTERNET].map(u16::to_be_bytes).as_flattened());
        self.bytes.extend(TTL.to_be_bytes());
        self.bytes.extend(length.to_be_bytes());
        self.bytes.extend(data);
        // More than can be counted are longer than any message.
        self.answers = self.answers.saturating_add(1);
    }

    /// As it is sent. What has no room in a datagram is left out, and asked for again by TCP.
    pub(super) fn finish(self, datagram: bool) -> Vec<u8> {
        let Self { query, mut bytes, mut answers } = self;
        // The root; how much is taken here; no flags, and no options.
        let [high, low] = EDNS_LIMIT.to_be_bytes();
        let edns = [0, 0, OPT as u8, high, low, 0, 0, 0, 0, 0, 0];
        let edns = if query.payload.is_some() { &edns[..] } else { &[] };
        let limit = query.payload.unwrap_or_default().clamp(PLAIN_LIMIT, EDNS_LIMIT);
        if datagram && bytes.len() + edns.len() > limit.into() {
            bytes.truncate(query.asked.len());
            bytes[2] |= TRUNCATED;
            answers = 0;
        }
        bytes[6..8].copy_from_slice(&answers.to_be_bytes());
        bytes[HEADER - 1] = u8::from(!edns.is_empty());
        bytes.extend(edns);
        bytes
    }
}

/// What follows a record's name.
pub(super) struct Record<'a> {
    pub(super) kind: u16,
    pub(super) class: u16,
    /// Where its time to live stands, and what that is in seconds.
    pub(super) lifetime_at: usize,
    pub(super) lifetime: u32,
    pub(super) data: &'a [u8],
    /// Where the next begins.
    pub(super) end: usize,
}

impl<'a> Record<'a> {
    pub(super) fn read(message: &'a [u8], at: usize) -> Option<Self> {
        let at = after_name(message, at)?;
        let [a, b, c, d, lifetime @ .., e, f]: [u8; 10] = *message.get(at..)?.first_chunk()?;
        let data = at + 10;
        let end = data + usize::from(u16::from_be_bytes([e, f]));
        Some(Self {
            kind: u16::from_be_bytes([a, b]),
            class: u16::from_be_bytes([c, d]),
            lifetime_at: at + 4,
            lifetime: u32::from_be_bytes(lifetime),
            data: message.get(data..end)?,
            end,
        })
    }
}

/// Labels, or a pointer to some (RFC 1035, section 4.1.4).
pub(super) fn after_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            label @ 1..0x40 => at += usize::from(label) + 1,
            0x40..0xc0 => return None,
            0xc0.. => return Some(at + 2),
        }
    }
}

/// A name as it is sent; none for what is none.
pub(super) fn encoded(name: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(name.len() + 2);
    for label in name.split('.') {
        let length = u8::try_from(label.len()).ok().filter(|length| (1..0x40).contains(length))?;
        bytes.push(length);
        bytes.extend(label.as_bytes());
    }
    bytes.push(0);
    Some(bytes)
}
