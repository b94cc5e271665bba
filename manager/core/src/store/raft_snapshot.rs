//! Converts the store to and from a Raft snapshot.

use shoal_proto::v1::StoreSnapshot;

use super::{ConvertError, Store};

impl Store {
    /// Serializes the store for a Raft snapshot.
    #[must_use]
    pub fn snapshot(&self) -> StoreSnapshot {
        StoreSnapshot {
            applied_index: self.version,
            objects: self.objects().map(|object| (&object).into()).collect(),
            history: self.history(0).iter().map(|entry| (**entry).clone()).collect(),
            ..StoreSnapshot::default()
        }
    }

    /// Restores a store from the output of [`Self::snapshot`].
    ///
    /// # Errors
    ///
    /// Returns an error if this version of Shoal cannot decode an object.
    pub fn restore(snapshot: StoreSnapshot) -> Result<Self, ConvertError> {
        let mut store = Self { version: snapshot.applied_index, ..Self::default() };
        for object in snapshot.objects {
            let object = object.try_into()?;
            store.index_object(&object);
            store.insert(object);
        }
        snapshot.history.into_iter().for_each(|entry| store.history.push(entry));
        Ok(store)
    }
}
