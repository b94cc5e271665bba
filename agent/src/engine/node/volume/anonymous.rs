//! Volumes without a name. Each was made for one container, and is called after it and the place that it has there.
//! The next ones in its slot inherit it under that name, also while the first still runs. It goes with the last container
//! that has it, unless that has asked for it by its name.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;

use shoal_files::fsync::{sync, sync_entry};
use shoal_image::Digest;
use shoal_proto::v1::Mount;

use super::{VolumeError, Volumes};

/// Where the container has it that a volume without a name was made for.
pub(super) const TARGET: &str = "target.json";
/// Beside the volume's files: one for each container that has it, whether that runs or not.
const USERS: &str = "users";
/// In such a file: that container has asked for the volume by its name, and does not take it along.
const GUEST: &str = "guest";
/// In such a file: that container has inherited the volume and hands it on, but does not mount it.
const ASIDE: &str = "aside";
/// Beside the volume's files: it goes with no container.
const KEPT: &str = "kept";
/// Before the name that an heir's own volume would have: a link to the one that it has instead.
const INHERITED: &str = ".inherited-";
/// Digits that tell a container's own volumes apart.
const PLACE: usize = 16;

impl Volumes {
    /// The name of a volume that is made for a container at that path: the same at each of its starts.
    pub(crate) fn anonymous(container: &str, target: &str) -> String {
        let place = Digest::of(target.as_bytes());
        format!("{container}-{}", &place.hex()[..PLACE])
    }

    /// The container that such a name was made for; none for all other names.
    pub(crate) fn owner(name: &str) -> Option<&str> {
        let (container, place) = name.rsplit_once('-')?;
        let is_place = place.len() == PLACE && place.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_place && container.parse::<shoal_proto::TaskId>().is_ok()).then_some(container)
    }

    /// The name of a container's own volume at that path, which it may have inherited.
    pub(crate) fn own_at(&self, container: &str, target: &str) -> String {
        let name = Self::anonymous(container, target);
        self.inherited(&name).unwrap_or(name)
    }

    fn inherited(&self, instead_of: &str) -> Option<String> {
        let name = fs::read_link(self.dir.join(format!("{INHERITED}{instead_of}"))).ok()?;
        name.into_os_string().into_string().ok()
    }

    /// The volumes that were made for each container, or that it has inherited.
    fn by_owner(&self) -> Result<BTreeMap<String, Vec<String>>, VolumeError> {
        let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for entry in self.entries()? {
            let (own, name) = match entry.strip_prefix(INHERITED) {
                Some(own) => (own, self.inherited(own).filter(|name| self.folder(name).exists())),
                None => (entry.as_str(), Some(entry.clone())),
            };
            if let Some((owner, name)) = Self::owner(own).zip(name) {
                all.entry(owner.to_owned()).or_default().push(name);
            }
        }
        Ok(all)
    }

    /// The same, with those that each has of others'.
    ///
    /// # Errors
    /// The folder can't be read.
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

    /// Those of its own that a container mounts, each with its place there.
    pub(crate) fn own(&self, container: &str) -> io::Result<Vec<(String, String)>> {
        let is_mounted = |name: &String| self.note(name, container).as_deref() != Some(ASIDE);
        let placed = self.owned_by(container)?.into_iter().filter(is_mounted).map(|name| {
            let target = fs::read(self.dir.join(&name).join(TARGET))?;
            Ok::<_, io::Error>((name, serde_json::from_slice(&target)?))
        });
        placed.collect()
    }

    /// Makes a container's own volumes another's too, where that has none at the same places.
    pub(crate) fn hand_over(&self, from: &str, to: &str) -> io::Result<()> {
        let _changing = self.changing();
        for name in self.owned_by(from)? {
            let own = format!("{to}{}", &name[name.len() - PLACE - 1..]);
            if name == own {
                // A restore has brought back the task that made the volume; its note went when it was forgotten.
                self.write_user(&name, to, "")?;
            } else if self.inherited(&own).is_none() && !self.folder(&own).exists() {
                // First, so that no link leads to what may go.
                self.write_user(&name, to, "")?;
                symlink(&name, self.dir.join(format!("{INHERITED}{own}")))?;
                sync_entry(&self.folder(&name))?;
            }
        }
        Ok(())
    }

    /// Notes which of its own volumes a container does not mount.
    pub(crate) fn set_aside(&self, container: &str, mounted: &[String]) -> io::Result<()> {
        let _changing = self.changing();
        let mut aside =
            self.owned_by(container)?.into_iter().filter(|name| !mounted.contains(name));
        aside.try_for_each(|name| self.write_user(&name, container, ASIDE))
    }

    /// Hands a container's own volumes over. Those that no heir has then stay when it has gone, until somebody removes them.
    pub(crate) fn spare(&self, container: &str, heirs: &[String]) -> io::Result<()> {
        heirs.iter().try_for_each(|heir| self.hand_over(container, heir))?;
        let _changing = self.changing();
        let mut left = self.owned_by(container)?;
        for heir in heirs {
            let inherited = self.owned_by(heir)?;
            // The note is what a removal goes by.
            left.retain(|name| !inherited.contains(name) || self.note(name, heir).is_none());
        }
        left.iter().try_for_each(|name| {
            let mark = self.folder(name).join(KEPT);
            fs::write(&mark, "").and_then(|()| sync_entry(&mark))
        })
    }

    /// Notes that a container has the volume, which may have been made for another. One with a name stays in any case.
    pub(crate) fn note_user(&self, name: &str, container: &str, mount: &Mount) -> io::Result<()> {
        if !is_anonymous(name) {
            return Ok(());
        }
        let _changing = self.changing();
        self.write_user(name, container, if is_by_name(mount) { GUEST } else { "" })
    }

    fn write_user(&self, name: &str, container: &str, note: &str) -> io::Result<()> {
        let users = self.dir.join(name).join(USERS);
        // Without the volume, which may just have gone with its last container, there is no place for them.
        match fs::create_dir(&users) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            made => made?,
        }
        if self.note(name, container).as_deref() == Some(note) {
            return Ok(());
        }
        // Whole or not at all: an empty one, as a full disk leaves it, would take the volume along.
        let partial = users.with_extension("new");
        fs::write(&partial, note)?;
        let place = users.join(container);
        // The volume's name says as much.
        if note.is_empty() && Self::owner(name) == Some(container) {
            return fs::rename(partial, place);
        }
        sync(fs::File::open(&partial)?)?;
        fs::rename(partial, place)?;
        sync_entry(&users)
    }

    fn note(&self, name: &str, container: &str) -> Option<String> {
        fs::read_to_string(self.folder(name).join(USERS).join(container)).ok()
    }

    fn users(&self, name: &str) -> Vec<String> {
        let users = fs::read_dir(self.dir.join(name).join(USERS)).into_iter().flatten();
        users.filter_map(|user| user.ok()?.file_name().into_string().ok()).collect()
    }

    /// A container has gone. Where `removes` says so its volumes without a name go too, but for those that another
    /// container has: they go with the last, as in Docker.
    ///
    /// # Errors
    /// The first that can't be taken away; the others are.
    pub(crate) fn leave(&self, container: &str, removes: bool) -> Result<(), VolumeError> {
        let links = format!("{INHERITED}{container}-");
        let entries = self.entries()?;
        let mut left = Ok(());
        for link in entries.iter().filter(|entry| entry.starts_with(&links)) {
            left = left.and(fs::remove_file(self.dir.join(link)).map_err(self.failed(link)));
        }
        for name in entries.iter().filter(|name| is_anonymous(name)) {
            let note = self.dir.join(name).join(USERS).join(container);
            let was_no_guest = self.note(name, container).is_some_and(|note| note != GUEST);
            let was_its = fs::remove_file(&note).is_ok() && was_no_guest
                || Self::owner(name) == Some(container);
            if !was_its || !removes || self.folder(name).join(KEPT).exists() {
                continue;
            }
            match self.remove(name, || Ok(self.users(name))) {
                Err(VolumeError::InUse { .. } | VolumeError::Missing(_)) => {}
                removed => left = left.and(removed),
            }
        }
        left
    }
}

pub(super) fn is_anonymous(name: &str) -> bool {
    Volumes::owner(name).is_some()
}

/// Whether a volume was asked for by its name: not made for the container, nor taken over from one that it was made for.
pub(crate) fn is_by_name(mount: &Mount) -> bool {
    !mount.source.is_empty() && !mount.taken_over
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_containers_own_volumes_tell_their_places_also_when_another_has_them() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let [first, next] = [7, 8].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        for target in ["/data", "/log"] {
            let mount = Mount { target: target.to_owned(), ..Mount::default() };
            volumes.provide(&Volumes::anonymous(&first, target), &mount, &first).unwrap();
        }
        volumes.hand_over(&first, &next).unwrap();
        let mut own = volumes.own(&next).unwrap();
        own.sort_by(|one, other| one.1.cmp(&other.1));
        let expected =
            ["/data", "/log"].map(|path| (Volumes::anonymous(&first, path), path.into()));
        assert_eq!(own, expected);
        assert_eq!(volumes.own(&first).unwrap().len(), 2, "it may run still");
    }

    #[test]
    fn a_guest_that_could_not_be_noted_takes_no_volume_along() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let [maker, guest] = [7, 8].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        let name = Volumes::anonymous(&maker, "/data");
        volumes.provide(&name, &Mount::default(), &maker).unwrap();
        volumes.leave(&maker, false).unwrap();
        symlink("/dev/full", volumes.folder(&name).join("users.new")).unwrap();
        let by_name = Mount { source: name.clone(), ..Mount::default() };
        volumes.note_user(&name, &guest, &by_name).unwrap_err();
        volumes.leave(&guest, true).unwrap();
        assert!(volumes.folder(&name).exists());
    }

    #[test]
    fn an_heir_hands_on_what_it_has_inherited_and_keeps_what_it_got_first() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let ids = [7, 8, 9, 10].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        let [first, second, third, other] = ids.each_ref().map(String::as_str);
        for maker in [first, other] {
            volumes.provide(&volumes.own_at(maker, "/data"), &Mount::default(), maker).unwrap();
        }
        volumes.hand_over(first, second).unwrap();
        volumes.leave(first, true).unwrap();
        [second, other].iter().for_each(|from| volumes.hand_over(from, third).unwrap());
        [second, other].iter().for_each(|gone| volumes.leave(gone, true).unwrap());
        let all: Vec<String> = volumes.all().unwrap().into_iter().map(|one| one.name).collect();
        assert_eq!(all, [Volumes::anonymous(first, "/data")]);
        assert_eq!(volumes.own_at(third, "/data"), all[0]);
        volumes.leave(third, true).unwrap();
        assert_eq!(fs::read_dir(dir.path().join("volumes")).unwrap().count(), 0);
    }

    #[test]
    fn one_that_is_spared_goes_with_its_heir_and_stays_where_that_has_another() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let [newer, heir] = [7, 8].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        for (maker, target) in [(&newer, "/data"), (&newer, "/log"), (&heir, "/data")] {
            volumes.provide(&volumes.own_at(maker, target), &Mount::default(), maker).unwrap();
        }
        volumes.spare(&newer, std::slice::from_ref(&heir)).unwrap();
        [&newer, &heir].iter().for_each(|gone| volumes.leave(gone, true).unwrap());
        let all: Vec<String> = volumes.all().unwrap().into_iter().map(|one| one.name).collect();
        assert_eq!(all, [Volumes::anonymous(&newer, "/data")]);
    }

    #[test]
    fn one_goes_with_the_last_container_that_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let ids = [7, 8, 9, 10].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        let [first, next, backup, other] = ids.each_ref().map(String::as_str);
        let name = Volumes::anonymous(first, "/data");
        volumes.provide(&name, &Mount::default(), first).unwrap();
        let taken = Mount { source: name.clone(), taken_over: true, ..Mount::default() };
        [first, backup].iter().for_each(|user| volumes.note_user(&name, user, &taken).unwrap());
        volumes.hand_over(first, next).unwrap();
        let is_there = || volumes.path(&name).exists();
        for (container, removes, expected) in [
            (first, true, true),
            (other, true, true),
            (next, true, true),
            (backup, false, true),
            (first, true, false),
        ] {
            volumes.leave(container, removes).unwrap();
            assert_eq!(is_there(), expected, "{container}");
        }
        assert!(volumes.note_user(&name, backup, &taken).is_err(), "it is gone");
    }

    #[test]
    fn one_that_was_kept_does_not_go_with_who_has_asked_for_it_by_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().join("volumes")).unwrap();
        let [first, guest] = [7, 8].map(|bits| shoal_proto::TaskId::from_bits(bits).to_string());
        let name = Volumes::anonymous(&first, "/data");
        volumes.provide(&name, &Mount::default(), &first).unwrap();
        volumes.leave(&first, false).unwrap();
        let named = Mount { source: name.clone(), ..Mount::default() };
        volumes.note_user(&name, &guest, &named).unwrap();
        volumes.leave(&guest, true).unwrap();
        assert!(volumes.path(&name).exists());
    }
}
