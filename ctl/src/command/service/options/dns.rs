//! DNS flags of a service.

use std::net::IpAddr;

use clap::Args;
use shoal_proto::net::resolver;
use shoal_proto::v1::ContainerSpec;

use super::upsert;

/// Resolver settings for names outside the cluster.
#[derive(Debug, Args)]
pub(super) struct DnsArgs {
    /// Set an upstream DNS server [default: the node's servers]
    #[arg(long, alias = "dns-add", value_name = "ADDRESS")]
    dns: Vec<IpAddr>,
    /// Set a DNS search domain, or "." for none [default: the node's domains]
    #[arg(long, alias = "dns-search-add", value_name = "DOMAIN", value_parser = resolver::word)]
    dns_search: Vec<String>,
    /// Set a resolv.conf(5) option [default: ndots:0]
    #[arg(
        long,
        visible_alias = "dns-opt",
        alias = "dns-option-add",
        value_name = "OPTION",
        value_parser = resolver::word
    )]
    dns_option: Vec<String>,
}

/// Returns the name of a resolver option, such as `ndots` for `ndots:2`.
pub(in crate::command::service) fn option_name(option: &str) -> &str {
    option.split_once(':').map_or(option, |(name, _)| name)
}

impl DnsArgs {
    pub(super) fn apply(&self, spec: &mut ContainerSpec) {
        for server in &self.dns {
            upsert(&mut spec.dns, server.to_string(), |a, b| a == b);
        }
        for domain in &self.dns_search {
            upsert(&mut spec.dns_search, domain.clone(), |a, b| a == b);
        }
        for option in &self.dns_option {
            let same = |a: &String, b: &String| option_name(a) == option_name(b);
            upsert(&mut spec.dns_options, option.clone(), same);
        }
    }
}
