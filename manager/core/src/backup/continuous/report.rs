//! Records what a node has saved of a database's log.

use std::time::SystemTime;

use shoal_proto::NodeId;
use shoal_proto::api::time::{abs_diff, timestamp};
use shoal_proto::v1::{ReportWalRequest, WalChain, WalStatus};
use shoal_proto::volume::recovery_key::without_key_directory;
use shoal_proto::volume::wal::is_public_key;

use super::control_loop::BASE_INTERVAL;
use crate::backup::history::start_of;
use crate::backup::record::Signers;
use crate::clock_random::Context;
use crate::store::text::{MAX_TEXT_LEN, truncate};
use crate::store::{Changes, Store, Volume};
use crate::volume::wal::{Window, time_of};

/// Maximum number of chains of a volume. A gap gets a base at most hourly.
const MAX_CHAINS: usize = 200;
/// Maximum length of a chain's ID.
const MAX_ID_LEN: usize = 32;
/// Maximum length of a service's name.
const MAX_NAME_LEN: usize = 255;

/// Applies a report of `node`. Only the node with the current copy may begin a chain or take one over.
/// A node whose copy was replaced may still add its last upload to its own chain.
pub fn record_report(
    store: &Store,
    node: NodeId,
    report: &ReportWalRequest,
    context: &Context<'_>,
    changes: &mut Changes,
) {
    let Some(volume) = report.volume_id.parse().ok().and_then(|id| store.volume(id)) else {
        return;
    };
    let location = without_key_directory(&report.location);
    let Some(mut status) = volume.backup.wal.clone().filter(|status| status.location == location)
    else {
        return;
    };
    let is_holder = volume.node == Some(node) && volume.copy_id == report.copy_id;

    let mut signers = Signers::of(store, &location);
    for reported in report.chains.iter().take(MAX_CHAINS) {
        if is_holder && is_valid_id(&reported.id) && is_public_key(&report.signer) {
            add_chain(&mut status, &reported.id, volume);
            signers.hand_over(&status.chains, &reported.id, node, &report.signer);
        }

        let known = status.chains.iter_mut().find(|chain| chain.id == reported.id);
        if let Some(chain) = known
            && (is_holder || chain.node_id == node.to_string())
            && signers.is_current(&chain.id, &report.signer)
        {
            let is_replaced = chain.history != volume.history();
            let end = if is_replaced { start_of(volume.history()) } else { context.now };
            advance(chain, reported, node, end.min(context.now));
        }
    }
    if is_holder {
        record_condition(&mut status, report, context);
        drop_useless_chains(store, &mut status, context.now);
    }

    signers.save(store, (volume.unique_name(), &status.chains), context, changes);
    if Some(&status) != volume.backup.wal.as_ref() {
        let mut updated = Volume::clone(volume);
        updated.backup.wal = Some(status);
        changes.update(context, updated);
    }
}

/// Returns whether `id` can be part of a tag.
fn is_valid_id(id: &str) -> bool {
    (1..=MAX_ID_LEN).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Begins the chain `id`, unless it exists.
fn add_chain(status: &mut WalStatus, id: &str, volume: &Volume) {
    if status.chains.iter().any(|chain| chain.id == id) {
        return;
    }

    let history = volume.history().to_owned();
    // New data, as after a restore, gets its base at once.
    if status.chains.last().is_none_or(|last| last.history != history) {
        status.base_requested_at = None;
    }
    status.chains.push(WalChain { id: id.to_owned(), history, ..WalChain::default() });
}

/// Moves the end of a chain, up to `limit`. Reports can arrive late, so it never moves back.
fn advance(chain: &mut WalChain, reported: &WalChain, node: NodeId, limit: SystemTime) {
    if reported.end() >= chain.end() {
        chain.cursor = reported.cursor;
        chain.node_id = node.to_string();
        let until = time_of(reported.saved_until).min(limit).max(time_of(chain.saved_until));
        chain.saved_until = Some(timestamp(until));
    }
}

fn record_condition(status: &mut WalStatus, report: &ReportWalRequest, context: &Context<'_>) {
    status.reported_at = Some(context.stamp());
    status.problem = truncate(&report.problem, MAX_TEXT_LEN);
    status.unsupported = report.unsupported;
    status.warning = truncate(&report.warning, MAX_TEXT_LEN);
    // The node does not know the service of a database that is stopped.
    if !report.service.is_empty() {
        status.service = truncate(&report.service, MAX_NAME_LEN);
    }

    for chain in &mut status.chains {
        chain.lost |= report.lost_chains.contains(&chain.id);
    }
    if !report.gap_reason.is_empty() {
        // A database that keeps outrunning its node must not be paused for a base each time.
        if abs_diff(context.now, time_of(status.gap_at)) >= BASE_INTERVAL {
            status.base_requested_at = None;
        }
        status.gap_at = Some(context.stamp());
        status.gap_reason = truncate(&report.gap_reason, MAX_TEXT_LEN);
    }
}

/// Forgets the chains, other than the last, that have no base or have left the window.
fn drop_useless_chains(store: &Store, status: &mut WalStatus, now: SystemTime) {
    let record = store.snapshot_record(&status.location).map(|record| &**record);
    let window = Window::new(status, record);
    let is_useful = |chain: &&WalChain| {
        status.chains.last() == Some(chain) || !window.bases(chain, now).is_empty()
    };

    let mut useful: Vec<WalChain> = status.chains.iter().filter(is_useful).cloned().collect();
    status.chains = useful.split_off(useful.len().saturating_sub(MAX_CHAINS));
}
