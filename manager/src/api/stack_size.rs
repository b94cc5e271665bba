//! Limits the lists that the services of a stack accumulate over several requests.

use std::collections::BTreeMap;

use shoal_core::store::{Change, Changes, Object, Service, Store};
use shoal_proto::v1::ServiceSpec;
use shoal_proto::{ServiceId, StackId};
use shoal_rpc::limit::lists;
use tonic::Status;

/// Checks that `changes` leave each stack with no more than one deploy request could contain. A sum
/// that does not grow is always valid, so that an oversized stack can be reduced step by step.
pub(super) fn check_growth(store: &Store, changes: &Changes) -> Result<(), Status> {
    let mut written: BTreeMap<StackId, Vec<&Service>> = BTreeMap::new();
    for change in changes.as_slice() {
        if let Change::Put { object: Object::Service(service), .. } = change
            && let Some(stack) = service.stack
        {
            written.entry(stack).or_default().push(service);
        }
    }

    for (stack, services) in written {
        let mut all: BTreeMap<ServiceId, &Service> =
            store.stack_services(stack).map(|service| (service.id, &**service)).collect();
        let before = specs(&all);
        all.extend(services.into_iter().map(|service| (service.id, service)));
        lists::check_stack_growth(&before, &specs(&all))?;
    }
    Ok(())
}

fn specs<'a>(services: &BTreeMap<ServiceId, &'a Service>) -> Vec<&'a ServiceSpec> {
    let remaining = services.values().copied().filter(|service| !service.removing);
    remaining.map(|service| &*service.spec).collect()
}
