//! Numbers the values that states are made of, so that a state is small and cheap to compare.

use std::hash::{Hash, Hasher};
use std::ops::{Deref, Index};
use std::sync::Arc;

use ahash::HashMap;

pub(super) type Id = u32;

pub(super) struct Table<T> {
    values: Vec<Arc<T>>,
    ids: HashMap<Arc<T>, Id>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { values: Vec::new(), ids: HashMap::default() }
    }
}

impl<T: Hash + Eq> Table<T> {
    pub(super) fn id(&mut self, value: T) -> Id {
        if let Some(id) = self.ids.get(&value) {
            return *id;
        }
        let (id, value) = (self.values.len() as Id, Arc::new(value));
        self.values.push(value.clone());
        self.ids.insert(value, id);
        id
    }
}

impl<T> Index<Id> for Table<T> {
    type Output = T;

    fn index(&self, id: Id) -> &T {
        &self.values[id as usize]
    }
}

/// Makes a message hashable.
#[derive(Clone, PartialEq)]
pub(super) struct Message<M>(pub(super) M);

impl<M: PartialEq> Eq for Message<M> {}

impl<M: prost::Message> Hash for Message<M> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.encode_to_vec().hash(hasher);
    }
}

impl<M> Deref for Message<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.0
    }
}
