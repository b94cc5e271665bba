//! What an engine knows and the next one needs, in a file.

use std::fs;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_files::atomic;

pub(super) struct Kept<T> {
    file: PathBuf,
    value: T,
}

impl<T: Default + PartialEq + Serialize + DeserializeOwned> Kept<T> {
    /// The default where there is none.
    pub(super) fn open(file: PathBuf) -> Self {
        let value = serde_json::from_slice(&fs::read(&file).unwrap_or_default());
        Self { file, value: value.unwrap_or_default() }
    }

    pub(super) fn get(&self) -> &T {
        &self.value
    }

    /// It counts for this engine also where the file can't be written.
    pub(super) fn set(&mut self, value: T) {
        if value == self.value {
            return;
        }
        let text = serde_json::to_vec(&value).map_err(std::io::Error::from);
        if let Err(error) = text.and_then(|text| atomic::replace_unsynced(&self.file, text)) {
            tracing::warn!(%error, file = %self.file.display(), "an agent that starts anew won't find it");
        }
        self.value = value;
    }
}
