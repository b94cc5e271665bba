//! A large set that survives agent restarts. Changes are appended to a file, one JSON line each.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_files::atomic;

use crate::model::collections::{OrdSet, set_changes};

/// The file is rewritten once it has this many lines more than twice the number of items.
const SPARE_LINES: usize = 1024;

pub(crate) struct Journal<T> {
    file: PathBuf,
    items: OrdSet<T>,
    /// Number of lines in the file. `None` if it may be incomplete and must be rewritten.
    lines: Option<usize>,
}

impl<T: Ord + Clone + Serialize + DeserializeOwned> Journal<T> {
    /// Loads the set from `file`, if that exists. Invalid lines are ignored.
    pub(crate) fn open(file: PathBuf) -> Self {
        let mut items = OrdSet::new();
        for line in fs::read(&file).unwrap_or_default().split(|byte| *byte == b'\n') {
            match serde_json::from_slice::<(T, bool)>(line) {
                Ok((item, true)) => _ = items.insert(item),
                Ok((item, false)) => _ = items.remove(&item),
                Err(_) => {}
            }
        }
        Self { file, items, lines: None }
    }

    pub(crate) fn get(&self) -> &OrdSet<T> {
        &self.items
    }

    /// Sets and saves the items. They change in memory even if saving fails.
    pub(crate) fn set(&mut self, items: OrdSet<T>) {
        let before = std::mem::replace(&mut self.items, items);
        if before != self.items
            && let Err(error) = self.save(&before)
        {
            tracing::warn!(%error, file = %self.file.display(), "cannot save network state; it will be lost if the agent restarts");
        }
    }

    /// Appends the changes since `before`, or rewrites the file if it is too long or may be
    /// incomplete.
    fn save(&mut self, before: &OrdSet<T>) -> io::Result<()> {
        let kept_lines =
            self.lines.take().filter(|lines| *lines < 2 * self.items.len() + SPARE_LINES);
        let mut text = Vec::new();
        let mut lines = kept_lines.unwrap_or(0);
        let empty = OrdSet::new();
        for change in set_changes(if kept_lines.is_some() { before } else { &empty }, &self.items) {
            serde_json::to_writer(&mut text, &change)?;
            text.push(b'\n');
            lines += 1;
        }
        match kept_lines {
            Some(_) => File::options().append(true).open(&self.file)?.write_all(&text)?,
            None => atomic::replace_unsynced(&self.file, text)?,
        }
        self.lines = Some(lines);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn survives_a_torn_line_and_stays_small() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("journal");
        fs::write(&file, "[1,true]\n[2,true]\n[1,false]\n[3,tr").unwrap();
        let mut journal = Journal::<usize>::open(file.clone());
        assert_eq!(*journal.get(), OrdSet::unit(2));
        for round in 0..20_usize {
            journal.set((round * 100..round * 100 + 150).collect());
            assert_eq!(Journal::<usize>::open(file.clone()).get(), journal.get());
        }
        assert!(fs::read_to_string(&file).unwrap().lines().count() < 2 * SPARE_LINES);
    }
}
