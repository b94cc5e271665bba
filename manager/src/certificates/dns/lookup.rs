//! Finds where a challenge record belongs, and checks that the zone's name servers have it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use hickory_proto::op::Message;
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::time::{Instant, sleep};

use super::ProviderError;
use super::transport::{DNS_PORT, query};

const MAX_CNAMES: usize = 8;
const MAX_NAME_SERVERS: usize = 16;
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Servers that are asked in turn until one answers.
pub(super) struct Resolver(pub(super) Vec<SocketAddr>);

impl Resolver {
    async fn ask(&self, name: &Name, kind: RecordType) -> Result<Message, ProviderError> {
        for server in &self.0 {
            if let Some(response) = query(*server, name, kind).await {
                return Ok(response);
            }
        }
        Err(ProviderError::Lookup(name.to_ascii()))
    }

    async fn cname(&self, name: &Name) -> Result<Option<Name>, ProviderError> {
        let answers = self.ask(name, RecordType::CNAME).await?.answers;
        Ok(answers.iter().find_map(|record| match &record.data {
            RData::CNAME(target) if record.name == *name => Some(target.0.clone()),
            _ => None,
        }))
    }

    /// Returns the name that `name` is delegated to, or else `name`.
    pub(super) async fn follow_cnames(&self, mut name: Name) -> Result<Name, ProviderError> {
        for _ in 0..MAX_CNAMES {
            let Some(target) = self.cname(&name).await? else { return Ok(name) };
            // A wildcard CNAME record also matches other names. It is not a delegation, and stops
            // matching once the TXT record exists.
            let sibling = name.base_name().prepend_label("shoal-probe")?;
            if self.cname(&sibling).await?.as_ref() == Some(&target) {
                return Ok(name);
            }
            name = target;
        }
        Err(ProviderError::CnameLoop(name.to_ascii()))
    }

    /// Returns the apex of the zone that contains `name`.
    pub(super) async fn zone(&self, name: &Name) -> Option<Name> {
        let mut domain = name.clone();
        while !domain.is_root() {
            let answers = self.ask(&domain, RecordType::SOA).await.ok()?.answers;
            if answers
                .iter()
                .any(|record| record.record_type() == RecordType::SOA && record.name == domain)
            {
                return Some(domain);
            }
            domain = domain.base_name();
        }
        None
    }

    /// Returns the addresses of the authoritative servers for `name`.
    async fn name_servers(&self, name: &Name) -> Option<Vec<SocketAddr>> {
        let records = self.ask(&self.zone(name).await?, RecordType::NS).await.ok()?.answers;
        let mut lookups = Vec::new();
        for record in records.iter().take(MAX_NAME_SERVERS) {
            if let RData::NS(host) = &record.data {
                lookups.push(self.ask(&host.0, RecordType::A));
                lookups.push(self.ask(&host.0, RecordType::AAAA));
            }
        }
        let responses = join_all(lookups).await;
        let records = responses.iter().flatten().flat_map(|response| &response.answers);
        let addresses = records.filter_map(|record| record.data.ip_addr());
        Some(addresses.take(2 * MAX_NAME_SERVERS).map(|ip| SocketAddr::new(ip, DNS_PORT)).collect())
    }

    /// Waits until all authoritative servers that the leader can reach have a value. Only if it
    /// reaches none does it ask the resolvers, which may have cached the absence of the record.
    pub(super) async fn await_record(
        &self,
        name: &Name,
        value: &str,
        limit: Duration,
    ) -> Result<(), ProviderError> {
        let started = Instant::now();
        let mut servers = Vec::new();
        let mut lagging = BTreeSet::new();
        loop {
            if servers.is_empty() {
                servers = self.name_servers(name).await.unwrap_or_default();
            }

            let all: Vec<_> =
                servers.iter().map(|server| query(*server, name, RecordType::TXT)).collect();
            let responses = join_all(all).await;
            let mut is_visible = false;
            for (server, response) in servers.iter().zip(responses) {
                match response.filter(|response| response.authoritative) {
                    Some(response) if has_value(&response, value) => {
                        is_visible = true;
                        lagging.remove(&server.ip());
                    }
                    Some(_) => {
                        lagging.insert(server.ip());
                    }
                    None => {}
                }
            }

            if lagging.is_empty() && (is_visible || self.resolves_to_value(name, value).await) {
                return Ok(());
            }
            if started.elapsed() >= limit {
                let server = lagging.first().map(|ip| format!("the name server {ip}"));
                let server = server.unwrap_or_else(|| "the resolvers".to_owned());
                return Err(ProviderError::NotPropagated(name.to_ascii(), server));
            }
            sleep((started.elapsed() / 2).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        }
    }

    async fn resolves_to_value(&self, name: &Name, value: &str) -> bool {
        self.ask(name, RecordType::TXT).await.is_ok_and(|response| has_value(&response, value))
    }
}

fn has_value(response: &Message, value: &str) -> bool {
    response.answers.iter().any(|record| match &record.data {
        RData::TXT(text) => text.txt_data.iter().flat_map(|part| part.iter()).eq(value.as_bytes()),
        _ => false,
    })
}
