//! Changes TXT records with dynamic updates (RFC 2136) that are signed with TSIG (RFC 8945).

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hickory_proto::op::{Message, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::{TsigAlgorithm, TsigError};
use hickory_proto::rr::{Name, RData, Record, RecordSet, TSigner};
use shoal_proto::spec::route::check_host;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::ProviderError;
use super::lookup::Resolver;
use super::provider::Action;
use super::transport::{self, DNS_PORT};

/// TTL in seconds. It is short because the orders of a wildcard and its apex use the same name.
const TTL: u32 = 1;
/// Permitted clock difference in seconds (RFC 8945, section 10).
const FUDGE: u16 = 300;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A name server that accepts updates.
pub(super) struct Primary {
    host: String,
    port: u16,
    signer: TSigner,
}

impl Primary {
    pub(super) fn new(endpoint: &str, key: &str) -> Result<Self, ProviderError> {
        let invalid = ProviderError::Invalid("endpoint", "HOST or HOST:PORT of a name server");
        let (host, port) = parse_endpoint(endpoint).ok_or(invalid)?;
        let expected = "one hmac-sha256, hmac-sha384 or hmac-sha512 key, as ALGORITHM:NAME:SECRET \
                        or as the output of tsig-keygen or \"keymgr -t\"";
        let signer = parse_key(key).ok_or(ProviderError::Invalid("credentials", expected))?;
        Ok(Self { host, port, signer })
    }

    /// Returns the first address of the server that accepts connections.
    pub(super) async fn address(&self) -> io::Result<SocketAddr> {
        let connect = TcpStream::connect((self.host.as_str(), self.port));
        timeout(CONNECT_TIMEOUT, connect).await??.peer_addr()
    }

    pub(super) async fn apply(
        &self,
        action: Action,
        name: Name,
        value: &str,
    ) -> Result<(), ProviderError> {
        let server = self.address().await?;
        let zone = Resolver(vec![server]).zone(&name).await;
        let zone = zone.ok_or_else(|| ProviderError::NoZone(name.to_ascii()))?;

        let data = RData::TXT(TXT::new(vec![value.to_owned()]));
        let records = RecordSet::from(Record::from_rdata(name.clone(), TTL, data));
        let mut request = match action {
            Action::Create => update_message::append(records, zone, false, false),
            Action::Delete => update_message::delete_by_rdata(records, zone, false),
        };

        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let verifier = request.finalize(&self.signer, now)?;
        let bytes = transport::over_tcp(server, &request.to_vec()?).await?;
        let response = Message::from_vec(&bytes).map_err(hickory_proto::ProtoError::from)?;

        let is_signed = || verifier.is_some_and(|mut verifier| verifier.verify(&bytes).is_ok());
        let reason = match response.signature().and_then(|record| record.data.error.as_ref()) {
            Some(TsigError::BadKey) => "the key is unknown or may not change this record (BADKEY)",
            Some(TsigError::BadSig) => "the key's secret is wrong (BADSIG)",
            Some(TsigError::BadTime) => "its clock differs from the leader's (BADTIME)",
            _ if response.response_code != ResponseCode::NoError => {
                &format!("{}; check that the key may change this record", response.response_code)
            }
            _ => match is_signed() {
                true => return Ok(()),
                false => "its response has no valid signature",
            },
        };
        Err(ProviderError::Refused(name.to_ascii(), reason.to_owned()))
    }
}

fn parse_endpoint(text: &str) -> Option<(String, u16)> {
    if let Some(address) = transport::parse_address(text) {
        return Some((address.ip().to_string(), address.port()));
    }
    let (host, port) = match text.split_once(':') {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (text, DNS_PORT),
    };
    let is_valid = check_host(&host.trim_end_matches('.').to_ascii_lowercase()).is_ok();
    is_valid.then(|| (host.to_owned(), port))
}

/// Parses a key in the notation of `nsupdate -y`, of BIND's configuration or of Knot's.
fn parse_key(text: &str) -> Option<TSigner> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', '/']));
    let is_separator = |c: char| c.is_whitespace() || ":;{}\"".contains(c);
    let words: Vec<&str> =
        lines.flat_map(|line| line.split(is_separator)).filter(|word| !word.is_empty()).collect();
    let (algorithm, name, secret) = match words[..] {
        [algorithm, name, secret]
        | ["key", name, "algorithm", algorithm, "secret", secret]
        | ["key", "-", "id", name, "algorithm", algorithm, "secret", secret] => {
            (algorithm, name, secret)
        }
        _ => return None,
    };
    let algorithm = match algorithm.to_ascii_lowercase().trim_end_matches('.') {
        "hmac-sha256" => TsigAlgorithm::HmacSha256,
        "hmac-sha384" => TsigAlgorithm::HmacSha384,
        "hmac-sha512" => TsigAlgorithm::HmacSha512,
        _ => return None,
    };
    let name = Name::from_ascii(name).ok()?.to_lowercase();
    TSigner::new(STANDARD.decode(secret).ok()?, algorithm, name, FUDGE).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_key_formats_of_nsupdate_bind_and_knot() {
        for text in [
            "hmac-sha256:Acme_1.:YWJj",
            "key \"acme_1\" {\n\talgorithm hmac-sha512;\n\tsecret \"YWJj\";\n};\n",
            "# hmac-sha256:acme_1:YWJj\nkey:\n - id: acme_1\n algorithm: hmac-sha256\n secret: YWJj",
        ] {
            let signer = parse_key(text).expect(text);
            assert_eq!(signer.signer_name().to_ascii(), "acme_1.");
            assert_eq!(signer.key(), b"abc");
        }
        for text in ["", "YWJj", "hmac-md5:acme:YWJj", "hmac-sha256:acme:!"] {
            assert!(parse_key(text).is_none(), "{text}");
        }
    }
}
