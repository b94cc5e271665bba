//! Anonymous volumes. Each is named after the container that it was created for and its mount
//! target. Later tasks in the slot inherit it under that name, even while the first is still
//! running. It is removed with its last user, unless that container mounted it by name, or it
//! holds a service's data.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;

use shoal_files::fsync::{sync, sync_entry};
use shoal_image::Digest;
use shoal_proto::spec::label::STACK_LABEL;
use shoal_proto::v1::Mount;
use shoal_proto::volume::{TARGET_HASH_LEN, anonymous_creator};

use super::{LABELS, VolumeError, Volumes};

/// File that records the mount target for which the volume was created.
pub(super) const TARGET: &str = "target.json";
/// Directory with one marker file per container that uses the volume, running or not.
const USERS: &str = "users";
/// Marker content: the container created or inherited the volume, and mounts it.
const OWNER: &str = "";
/// Marker content: the container mounted the volume by name, so removing it keeps the volume.
const GUEST: &str = "guest";
/// Marker content: the container inherited the volume and passes it on, but does not mount it.
const UNMOUNTED: &str = "aside";
/// File that prevents the volume from being removed with any container.
pub(super) const KEPT: &str = "kept";
/// File that has the effect of [`KEPT`] while the volume holds data.
const KEPT_UNLESS_EMPTY: &str = "kept-unless-empty";
/// Prefix of a symlink from the name that a successor's volume would have to the volume that it
/// inherited.
const INHERITED: &str = ".inherited-";

impl Volumes {
    /// Returns the deterministic name of a container's anonymous volume at `target`.
    pub(crate) fn anonymous(container: &str, target: &str) -> String {
        let location = Digest::of(target.as_bytes());
        format!("{container}-{}", &location.hex()[..TARGET_HASH_LEN])
    }

    /// Returns the container that an anonymous volume was created for, or `None` for other names.
    pub(crate) fn owner(name: &str) -> Option<&str> {
        anonymous_creator(name)
    }

    /// Returns the name of a container's anonymous volume at `target`, which may be inherited.
    pub(crate) fn anonymous_at(&self, container: &str, target: &str) -> String {
        let name = Self::anonymous(container, target);
        self.inherited(&name).unwrap_or(name)
    }

    /// Returns the volume that was inherited in place of the volume `instead_of`, if any.
    fn inherited(&self, instead_of: &str) -> Option<String> {
        let name = fs::read_link(self.dir.join(format!("{INHERITED}{instead_of}"))).ok()?;
        name.into_os_string().into_string().ok()
    }

    /// Returns each container's created and inherited anonymous volumes.
    fn by_owner(&self) -> Result<BTreeMap<String, Vec<String>>, VolumeError> {
        let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for entry in self.entries()? {
            let (default_name, name) = match entry.strip_prefix(INHERITED) {
                Some(default_name) => (
                    default_name,
                    self.inherited(default_name).filter(|name| self.dir(name).exists()),
                ),
                None => (entry.as_str(), Some(entry.clone())),
            };
            if let Some((owner, name)) = Self::owner(default_name).zip(name) {
                all.entry(owner.to_owned()).or_default().push(name);
            }
        }
        Ok(all)
    }

    /// Returns the anonymous volumes that each container uses, including other containers'.
    ///
    /// # Errors
    ///
    /// Returns an error if the volumes directory cannot be read.
    pub(crate) fn by_user(&self) -> Result<BTreeMap<String, Vec<String>>, VolumeError> {
        let mut all = self.by_owner()?;
        for name in self.entries()?.into_iter().filter(|name| is_anonymous(name)) {
            for user in self.users(&name) {
                all.entry(user).or_default().push(name.clone());
            }
        }
        Ok(all)
    }

    fn owned_by(&self, container: &str) -> io::Result<Vec<String>> {
        Ok(self.by_owner().map_err(io::Error::other)?.remove(container).unwrap_or_default())
    }

    /// Returns the names and targets of the anonymous volumes that a container owns and mounts.
    pub(crate) fn mounted_anonymous(&self, container: &str) -> io::Result<Vec<(String, String)>> {
        // A volume that is being created has its directory before its target.
        let _changing = self.changing();
        let is_mounted =
            |name: &String| self.read_marker(name, container).as_deref() != Some(UNMOUNTED);
        let placed = self.owned_by(container)?.into_iter().filter(is_mounted).map(|name| {
            let target = fs::read(self.dir.join(&name).join(TARGET))?;
            Ok::<_, io::Error>((name, serde_json::from_slice(&target)?))
        });
        placed.collect()
    }

    /// Lets `to` inherit the anonymous volumes of `from`, except at targets where it already has
    /// one.
    pub(crate) fn hand_over(&self, from: &str, to: &str) -> io::Result<()> {
        let _changing = self.changing();
        for name in self.owned_by(from)? {
            let default_name = default_name(&name, to);
            let has_own =
                self.inherited(&default_name).is_some() || self.dir(&default_name).exists();
            // The slot's data was moved, restored or reset.
            let is_stale = self.identity(&name).stale;
            if !is_stale && (name == default_name || !has_own) {
                self.link(&name, to)?;
            }
        }
        Ok(())
    }

    /// Makes the volume `name` the container's anonymous volume at its target, whatever it had before.
    pub(crate) fn inherit(&self, name: &str, container: &str) -> io::Result<()> {
        let _changing = self.changing();
        match fs::remove_file(
            self.dir.join(format!("{INHERITED}{}", default_name(name, container))),
        ) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => self.link(name, container),
        }
    }

    fn link(&self, name: &str, container: &str) -> io::Result<()> {
        // Write the marker first, so that the symlink never points to a removable volume.
        self.write_user(name, container, OWNER)?;
        let default_name = default_name(name, container);
        // A restore can bring back the task that created the volume.
        if name != default_name {
            symlink(name, self.dir.join(format!("{INHERITED}{default_name}")))?;
            sync_entry(&self.dir(name))?;
        }
        Ok(())
    }

    /// Returns the container's anonymous volume at `target` if it exists and the container mounts it.
    pub(crate) fn mounted_at(&self, container: &str, target: &str) -> Option<String> {
        let name = self.anonymous_at(container, target);
        let is_unmounted = self.read_marker(&name, container).as_deref() == Some(UNMOUNTED);
        (self.dir(&name).exists() && !is_unmounted).then_some(name)
    }

    /// Records the mount target of a volume that was moved or restored to this node.
    pub(crate) fn set_target(&self, name: &str, target: &str) -> Result<(), VolumeError> {
        if target.is_empty() || self.dir(name).join(TARGET).exists() {
            return Ok(());
        }
        self.write(name, TARGET, &target)
    }

    /// Returns the name under which copied data waits for the first task of a slot. A global
    /// service counts as slot 1.
    pub(crate) fn slot_volume(service: &str, slot: u64, target: &str) -> String {
        Self::anonymous(&format!("{service}.{}", slot.max(1)), target)
    }

    /// Makes the data that waits for a slot the task's volume at `target`, unless the task has one.
    pub(crate) fn adopt_slot_volume(
        &self,
        service: &str,
        slot: u64,
        target: &str,
        task: &str,
    ) -> io::Result<()> {
        let _changing = self.changing();
        let offered = Self::slot_volume(service, slot, target);
        let task_volume_dir = self.dir(&self.anonymous_at(task, target));
        // A volume that a user has created under this name has no target.
        if !self.dir(&offered).join(TARGET).exists() || task_volume_dir.exists() {
            return Ok(());
        }
        fs::rename(self.dir(&offered), &task_volume_dir)?;
        self.report(&offered);
        sync_entry(&task_volume_dir)
    }

    /// Marks the anonymous volumes that a container owns but does not mount.
    pub(crate) fn mark_unmounted(&self, container: &str, mounted: &[String]) -> io::Result<()> {
        let _changing = self.changing();
        let mut unmounted =
            self.owned_by(container)?.into_iter().filter(|name| !mounted.contains(name));
        unmounted.try_for_each(|name| self.write_user(&name, container, UNMOUNTED))
    }

    /// Hands a container's anonymous volumes to its successors. Those that none inherits are kept
    /// until they are removed manually.
    pub(crate) fn preserve(&self, container: &str, successors: &[String]) -> io::Result<()> {
        successors.iter().try_for_each(|successor| self.hand_over(container, successor))?;
        let _changing = self.changing();
        let mut not_inherited = self.owned_by(container)?;
        for successor in successors {
            let inherited = self.owned_by(successor)?;
            // Only the marker protects a volume from removal.
            not_inherited.retain(|name| {
                !inherited.contains(name) || self.read_marker(name, successor).is_none()
            });
        }
        not_inherited.iter().try_for_each(|name| {
            let mark = self.dir(name).join(KEPT);
            fs::write(&mark, "").and_then(|()| sync_entry(&mark))
        })
    }

    /// Lets the anonymous volumes `names` outlive their tasks if they hold data, and labels them with
    /// their `stack`. Skips the volumes that one of the tasks `heirs` has inherited.
    pub(crate) fn keep_data(
        &self,
        mut names: Vec<String>,
        heirs: &[String],
        stack: Option<&str>,
    ) -> io::Result<()> {
        let _changing = self.changing();
        names.retain(|name| self.dir(name).exists());
        names.retain(|name| heirs.iter().all(|heir| self.read_marker(name, heir).is_none()));

        // The marks come first, because they need no space on a full disk.
        for name in &names {
            let mark = self.dir(name).join(KEPT_UNLESS_EMPTY);
            fs::write(&mark, "")?;
            sync_entry(&mark)?;
        }

        let Some(stack) = stack else { return Ok(()) };
        for name in &names {
            let mut labels = self.labels(name);
            labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
            if let Err(error) = self.write(name, LABELS, &labels) {
                // `stack rm --volumes` finds the volume by this label, also on a full disk.
                let link = self.dir(name).join(super::STACK_LINK);
                symlink(stack, link).map_err(|_| io::Error::other(error))?;
            }
        }
        Ok(())
    }

    /// Returns whether the volume outlives its last user.
    fn is_kept(&self, name: &str) -> bool {
        self.dir(name).join(KEPT).exists() || self.has_service_data(name)
    }

    /// Returns whether this is an anonymous volume to which a service has written.
    pub(crate) fn has_service_data(&self, name: &str) -> bool {
        let is_of_service = || {
            [KEPT, KEPT_UNLESS_EMPTY].iter().any(|mark| self.dir(name).join(mark).exists())
                || !self.identity(name).copy_id.is_empty()
        };
        is_anonymous(name) && is_of_service() && self.holds_data(name)
    }

    /// Returns the mount target for which an anonymous volume was created.
    pub(crate) fn anonymous_target(&self, name: &str) -> Option<String> {
        serde_json::from_slice(&fs::read(self.dir(name).join(TARGET)).ok()?).ok()
    }

    /// Returns the stack that a volume's labels name.
    pub(crate) fn stack_of(&self, name: &str) -> Option<String> {
        self.labels(name).remove(STACK_LABEL)
    }

    /// Records that a container uses an anonymous volume, possibly another container's. Does
    /// nothing for named volumes.
    pub(crate) fn add_user(&self, name: &str, container: &str, mount: &Mount) -> io::Result<()> {
        if !is_anonymous(name) {
            return Ok(());
        }
        let _changing = self.changing();
        self.write_user(name, container, if is_by_name(mount) { GUEST } else { OWNER })
    }

    /// Writes the marker file that records how `container` uses the volume.
    fn write_user(&self, name: &str, container: &str, marker: &str) -> io::Result<()> {
        let users = self.dir.join(name).join(USERS);
        // Do not create parent directories: the volume may just have been removed with its last
        // user.
        match fs::create_dir(&users) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created?,
        }
        if self.read_marker(name, container).as_deref() == Some(marker) {
            return Ok(());
        }

        // Write atomically. An empty marker left by a full disk would cause the volume to be
        // removed with the container.
        let partial = users.with_extension("new");
        fs::write(&partial, marker)?;
        let location = users.join(container);
        // No sync is needed if the volume's name already says that this container owns it.
        if marker == OWNER && Self::owner(name) == Some(container) {
            return fs::rename(partial, location);
        }
        sync(fs::File::open(&partial)?)?;
        fs::rename(partial, location)?;
        sync_entry(&users)
    }

    fn read_marker(&self, name: &str, container: &str) -> Option<String> {
        fs::read_to_string(self.dir(name).join(USERS).join(container)).ok()
    }

    fn users(&self, name: &str) -> Vec<String> {
        let users = fs::read_dir(self.dir.join(name).join(USERS)).into_iter().flatten();
        users.filter_map(|user| user.ok()?.file_name().into_string().ok()).collect()
    }

    /// Drops a removed container's references. With `with_volumes`, also deletes its anonymous
    /// volumes that no other container uses, as in Docker.
    ///
    /// # Errors
    ///
    /// Returns the first failure, after attempting the remaining volumes.
    pub(crate) fn remove_user(
        &self,
        container: &str,
        with_volumes: bool,
    ) -> Result<(), VolumeError> {
        let symlink_prefix = format!("{INHERITED}{container}-");
        let entries = self.entries()?;
        let mut result = Ok(());
        for link in entries.iter().filter(|entry| entry.starts_with(&symlink_prefix)) {
            result = result.and(fs::remove_file(self.dir.join(link)).map_err(self.failed(link)));
        }

        for name in entries.iter().filter(|name| is_anonymous(name)) {
            let marker = self.dir.join(name).join(USERS).join(container);
            let had_owner_marker =
                self.read_marker(name, container).is_some_and(|marker| marker != GUEST);
            let was_marker_removed = fs::remove_file(&marker).is_ok();
            let was_creator = Self::owner(name) == Some(container);
            let was_owner = (was_marker_removed && had_owner_marker) || was_creator;
            if !was_owner || !with_volumes || self.is_kept(name) {
                continue;
            }
            match self.remove(name, || Ok(self.users(name))) {
                Err(VolumeError::InUse { .. } | VolumeError::Missing(_)) => {}
                removed => result = result.and(removed),
            }
        }
        result
    }
}

/// Returns the name that `container` would give its own volume at the target of the volume `name`.
fn default_name(name: &str, container: &str) -> String {
    format!("{container}-{}", &name[name.len() - TARGET_HASH_LEN..])
}

pub(super) fn is_anonymous(name: &str) -> bool {
    Volumes::owner(name).is_some()
}

/// Returns whether a mount names its volume explicitly, rather than creating or inheriting an
/// anonymous one.
pub(crate) fn is_by_name(mount: &Mount) -> bool {
    !mount.source.is_empty() && !mount.inherited
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_volumes_keep_their_targets() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let [first, next] = [7, 8].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        for target in ["/data", "/log"] {
            let mount = Mount { target: target.to_owned(), ..Mount::default() };
            volumes.acquire(&Volumes::anonymous(&first, target), &mount, &first).unwrap();
        }
        volumes.hand_over(&first, &next).unwrap();
        let mut own = volumes.mounted_anonymous(&next).unwrap();
        own.sort_by(|left, right| left.1.cmp(&right.1));
        let expected =
            ["/data", "/log"].map(|path| (Volumes::anonymous(&first, path), path.into()));
        assert_eq!(own, expected);
        assert_eq!(
            volumes.mounted_anonymous(&first).unwrap().len(),
            2,
            "the predecessor may still be running"
        );
    }

    #[test]
    fn only_data_without_an_heir_outlives_its_tasks() {
        for (has_content, has_heir, is_kept) in
            [(true, false, true), (false, false, false), (true, true, false)]
        {
            let dir = tempfile::tempdir().unwrap();
            let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
            let [first, next] = [7, 8].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
            let name = Volumes::anonymous(&first, "/data");
            volumes.acquire(&name, &Mount::default(), &first).unwrap();
            volumes.release(&first);
            if has_heir {
                volumes.hand_over(&first, &next).unwrap();
            }

            volumes
                .keep_data(vec![name.clone()], std::slice::from_ref(&next), Some("shop"))
                .unwrap();
            // A task can still write while it stops.
            if has_content {
                fs::write(volumes.path(&name).join("rows"), "1").unwrap();
            }
            volumes.remove_user(&first, true).unwrap();
            volumes.remove_user(&next, true).unwrap();

            assert_eq!(volumes.dir(&name).exists(), is_kept, "{has_content} {has_heir}");
            assert_eq!(volumes.stack_of(&name).as_deref(), is_kept.then_some("shop"));
        }
    }

    #[test]
    fn failed_marker_write_does_not_remove_volume() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let [creator, guest] = [7, 8].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        let name = Volumes::anonymous(&creator, "/data");
        volumes.acquire(&name, &Mount::default(), &creator).unwrap();
        volumes.remove_user(&creator, false).unwrap();
        symlink("/dev/full", volumes.dir(&name).join("users.new")).unwrap();
        let by_name = Mount { source: name.clone(), ..Mount::default() };
        volumes.add_user(&name, &guest, &by_name).unwrap_err();
        volumes.remove_user(&guest, true).unwrap();
        assert!(volumes.dir(&name).exists());
    }

    #[test]
    fn inheritance_is_transitive_and_first_wins() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let ids = [7, 8, 9, 10].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        let [first, second, third, other] = ids.each_ref().map(String::as_str);
        for creator in [first, other] {
            volumes
                .acquire(&volumes.anonymous_at(creator, "/data"), &Mount::default(), creator)
                .unwrap();
        }
        volumes.hand_over(first, second).unwrap();
        volumes.remove_user(first, true).unwrap();
        [second, other].iter().for_each(|from| volumes.hand_over(from, third).unwrap());
        [second, other].iter().for_each(|gone| volumes.remove_user(gone, true).unwrap());
        let all: Vec<String> =
            volumes.all().unwrap().into_iter().map(|volume| volume.name).collect();
        assert_eq!(all, [Volumes::anonymous(first, "/data")]);
        assert_eq!(volumes.anonymous_at(third, "/data"), all[0]);
        volumes.remove_user(third, true).unwrap();
        assert_eq!(fs::read_dir(dir.path().join("volumes")).unwrap().count(), 0);
    }

    #[test]
    fn preserves_volumes_that_no_successor_inherits() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let [newer, successor] =
            [7, 8].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        for (creator, target) in [(&newer, "/data"), (&newer, "/log"), (&successor, "/data")] {
            volumes
                .acquire(&volumes.anonymous_at(creator, target), &Mount::default(), creator)
                .unwrap();
        }
        volumes.preserve(&newer, std::slice::from_ref(&successor)).unwrap();
        [&newer, &successor].iter().for_each(|gone| volumes.remove_user(gone, true).unwrap());
        let all: Vec<String> =
            volumes.all().unwrap().into_iter().map(|volume| volume.name).collect();
        assert_eq!(all, [Volumes::anonymous(&newer, "/data")]);
    }

    #[test]
    fn removes_volume_with_last_user() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let ids = [7, 8, 9, 10].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        let [first, next, backup, other] = ids.each_ref().map(String::as_str);
        let name = Volumes::anonymous(first, "/data");
        volumes.acquire(&name, &Mount::default(), first).unwrap();
        let taken = Mount { source: name.clone(), inherited: true, ..Mount::default() };
        [first, backup].iter().for_each(|user| volumes.add_user(&name, user, &taken).unwrap());
        volumes.hand_over(first, next).unwrap();
        let is_there = || volumes.path(&name).exists();
        for (container, removes, expected) in [
            (first, true, true),
            (other, true, true),
            (next, true, true),
            (backup, false, true),
            (first, true, false),
        ] {
            volumes.remove_user(container, removes).unwrap();
            assert_eq!(is_there(), expected, "{container}");
        }
        assert!(volumes.add_user(&name, backup, &taken).is_err(), "the volume was removed");
    }

    #[test]
    fn keeps_volume_mounted_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let [first, guest] = [7, 8].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        let name = Volumes::anonymous(&first, "/data");
        volumes.acquire(&name, &Mount::default(), &first).unwrap();
        volumes.remove_user(&first, false).unwrap();
        let named = Mount { source: name.clone(), ..Mount::default() };
        volumes.add_user(&name, &guest, &named).unwrap();
        volumes.remove_user(&guest, true).unwrap();
        assert!(volumes.path(&name).exists());
    }
}
