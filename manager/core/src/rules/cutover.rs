//! Keeps a stack that takes over from another engine closed until it is healthy
//! (docs/internals/stacks.md#the-cutover).
//!
//! A closed stack holds its ports and routes, but they forward nothing, and its tasks run on the node
//! that has the copied data. The state is in no spec, so opening creates no revision.

use shoal_proto::v1::StackCutover;

use crate::store::{Service, Store};

/// Returns the cutover of the service's stack, if that is closed.
pub(crate) fn of<'a>(store: &'a Store, service: &Service) -> Option<&'a StackCutover> {
    store.stack(service.stack?)?.cutover.as_ref()
}
