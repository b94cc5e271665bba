//! The floating address options of `ctl ingress update`.

use anyhow::{Context, bail};
use clap::Args;
use shoal_proto::v1::{AddressWebhook, FloatingAddressStatus, FloatingAddressUpdate};

use crate::host::untrusted_path::read_decoded;

#[derive(Debug, Args)]
pub(super) struct AddressArgs {
    /// Add a floating IPv4 or IPv6 address, which one healthy edge node holds at a time
    #[arg(long, value_name = "IP")]
    address_add: Vec<String>,
    /// Remove a floating address
    #[arg(long, value_name = "IP")]
    address_rm: Vec<String>,
    /// Post each move of a floating address to this URL, where ARP cannot move it; "" removes it
    #[arg(long, value_name = "URL")]
    address_webhook: Option<String>,
    /// Read the webhook's bearer token from this file, or from stdin with "-"
    #[arg(long, value_name = "FILE", requires = "address_webhook")]
    address_webhook_token_file: Option<String>,
}

impl AddressArgs {
    /// Returns the requested change, if there is one.
    pub(super) fn into_update(self) -> anyhow::Result<Option<FloatingAddressUpdate>> {
        let token = match self.address_webhook_token_file.as_deref() {
            Some("-") => read_decoded(std::io::stdin()).context("cannot read stdin")?,
            Some(path) => std::fs::File::open(path)
                .and_then(read_decoded)
                .with_context(|| format!("cannot read {path}"))?,
            None if self.address_webhook.as_deref().is_none_or(str::is_empty) => String::new(),
            None => bail!("--address-webhook needs a token; add --address-webhook-token-file"),
        };
        let webhook =
            self.address_webhook.map(|url| AddressWebhook { url, token: token.trim().to_owned() });
        let update =
            FloatingAddressUpdate { add: self.address_add, remove: self.address_rm, webhook };
        Ok(Some(update).filter(|update| *update != FloatingAddressUpdate::default()))
    }
}

/// Describes where an address is, in one line.
pub(crate) fn describe(status: &FloatingAddressStatus) -> String {
    let FloatingAddressStatus { address, node, error, standby_nodes, .. } = status;
    match status.active {
        true if standby_nodes.is_empty() => format!("{address} on {node} (no standby node)"),
        true => format!("{address} on {node} (standby: {})", standby_nodes.join(", ")),
        false if error.is_empty() => format!("{address} is moving"),
        false => format!("{address} is not active: {error}"),
    }
}
