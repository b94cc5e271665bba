//! Cross-object invariants, enforced for every writer: claims are exclusive and referenced objects
//! exist. They are checked after a whole change set is applied, so one set can transfer a claim or
//! reference an object that it creates.

use std::collections::BTreeSet;

use shoal_proto::NetworkId;

use super::change::{Conflict, Event};
use super::kind::{Key, Object};
use super::{Store, reference, unique_keys};

impl Store {
    /// Returns the objects that reference `key`. For a network, this includes the holders of its
    /// addresses.
    pub fn users(&self, key: Key) -> impl Iterator<Item = Key> {
        let (tasks, network) = match key {
            Key::Service(id) => (self.indexes.tasks_by_service.get(&id), None),
            Key::Node(id) => (self.indexes.tasks_by_node.get(&id), None),
            Key::Network(id) => (None, Some(id)),
            _ => (None, None),
        };
        let tasks = tasks.into_iter().flatten().map(|id| Key::Task(*id));
        let on_it = network.into_iter().flat_map(|id| self.address_holders(id));
        self.used_by.get(key).chain(tasks).chain(on_it)
    }

    /// Returns the services, tasks and containers that hold an address on the network.
    pub fn address_holders(&self, network: NetworkId) -> impl Iterator<Item = Key> {
        // The network itself holds the gateway address.
        self.claims.on_network(network).filter(move |holder| *holder != Key::Network(network))
    }

    /// Indexes the claims and references of an object restored from a snapshot.
    pub(super) fn index_object(&mut self, object: &Object) {
        let key = object.key();
        self.volume_index.update(None, Some(object));
        unique_keys::for_object(object)
            .into_iter()
            .for_each(|claim| self.claims.insert(claim, key));
        reference::for_object(object).into_iter().for_each(|used| self.used_by.insert(used, key));
    }

    /// Updates the claim and reference indexes for `events` and checks the invariants. `before` is
    /// the store before the events.
    pub(super) fn check_invariants(
        &mut self,
        before: &Self,
        events: &[Event],
    ) -> Result<(), Conflict> {
        let changed = events.iter().filter(|event| event.progress().is_none());
        let changed: BTreeSet<Key> = changed.map(Event::key).collect();

        let mut claimed = Vec::new();
        let mut referred = Vec::new();
        for key in &changed {
            let (old, new) = (before.object(*key), self.object(*key));
            self.volume_index.update(old.as_ref(), new.as_ref());

            let (had, has) = (claims_of(old.as_ref()), claims_of(new.as_ref()));
            difference(&had, &has).for_each(|claim| self.claims.remove(claim, *key));
            claimed.extend(difference(&has, &had).map(|claim| (claim.clone(), *key)));

            let (had, has) = (references_of(old.as_ref()), references_of(new.as_ref()));
            difference(&had, &has).for_each(|used| self.used_by.remove(*used, *key));
            referred.extend(difference(&has, &had).map(|used| (*used, *key)));
        }

        for (claim, key) in claimed {
            let holder = match &claim {
                unique_keys::Claim::Route { host, path } => {
                    self.route_conflict(key, host, path).map(|holder| Key::Service(holder.id))
                }
                _ => self.claims.holder(&claim, key),
            };
            if let Some(holder) = holder {
                return Err(Conflict::Taken { claim: claim.into(), holder, by: key });
            }
            self.claims.insert(claim, key);
        }

        for (key, by) in referred {
            if self.object(key).is_none() {
                return Err(Conflict::Missing { key, by });
            }
            self.used_by.insert(key, by);
        }

        changed.iter().try_for_each(|key| self.check_leases(before, *key))?;
        for key in changed.into_iter().filter(|key| self.object(*key).is_none()) {
            if let Some(by) = self.users(key).next() {
                return Err(Conflict::InUse { key, by });
            }
        }
        Ok(())
    }

    /// Checks that a network's new leases change no IPv6 address in use. The writer cannot ensure
    /// this, because the allocation of a derived address does not modify the network.
    fn check_leases(&self, before: &Self, by: Key) -> Result<(), Conflict> {
        let Key::Network(network) = by else { return Ok(()) };
        let Some((old, new)) = before.network(network).zip(self.network(network)) else {
            return Ok(());
        };
        if old.leases == new.leases || (old.subnet, old.subnet6) != (new.subnet, new.subnet6) {
            return Ok(());
        }

        for address in old.remapped_by(new) {
            if let Some(holder) = before.address_holder(network, address)
                && self.address_holder(network, address) == Some(holder)
            {
                let claim = unique_keys::Claim::Address { network, address }.into();
                return Err(Conflict::Taken { claim, holder, by });
            }
        }
        Ok(())
    }
}

/// Returns the items of `list` that `other` lacks. Their common start and end are skipped without a
/// search, so that a write that changes few of an object's items takes linear time.
fn difference<'a, T: PartialEq>(list: &'a [T], other: &'a [T]) -> impl Iterator<Item = &'a T> {
    let is_equal = |(own, theirs): &(&T, &T)| own == theirs;
    let rest = &list[list.iter().zip(other).take_while(is_equal).count()..];
    let common_end = rest.iter().rev().zip(other.iter().rev()).take_while(is_equal).count();
    rest[..rest.len() - common_end].iter().filter(move |item| !other.contains(item))
}

fn claims_of(object: Option<&Object>) -> Vec<unique_keys::Claim> {
    object.map(unique_keys::for_object).unwrap_or_default()
}

fn references_of(object: Option<&Object>) -> Vec<Key> {
    object.map(reference::for_object).unwrap_or_default()
}
