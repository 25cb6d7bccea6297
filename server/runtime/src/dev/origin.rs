//! Where a directory was before it was moved or copied, and what that means for the paths in its metadata.
//!
//! Files move with the directory if they are inside it, or beside it in a folder that moves as a whole. Either way
//! their path relative to the directory stays the same.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use stoa_protocol::ClusterId;

use super::directory::{DIR, HISTORY_DIR, Place};
use super::marker::Marker;

/// A path that the directory, or the one that it is a copy of, has had.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The directory itself was there.
    Renamed(PathBuf),
    /// The original may still use the files that were not copied.
    Copied(PathBuf),
}

impl Origin {
    /// What has happened to a directory since its marker was stored, or `None` if it has the same path. A saved copy
    /// that is put back in place of the original is the original.
    pub fn from_marker(stored: Marker, current: &Marker, cluster: ClusterId) -> Option<Self> {
        if stored.dir == current.dir {
            return None;
        }
        // A snapshot of a file system has the same inode numbers.
        let is_copy = stored.inode != current.inode || has_other_copy(&stored.dir, &current.dir, cluster);
        Some(if is_copy { Self::Copied(stored.dir) } else { Self::Renamed(stored.dir) })
    }

    /// The origins of a directory with an empty marker, as far as its cluster's destinations reveal them. Of two copies
    /// in one folder, the one with the default name is taken for the original.
    pub fn from_destinations(destinations: &BTreeSet<String>, dir: &Path, cluster: ClusterId) -> Vec<Self> {
        let sibling = Some(dir.with_file_name(DIR)).filter(|sibling| has_other_copy(sibling, dir, cluster));
        let mut found = Vec::from_iter(sibling.map(Self::Copied));
        for destination in destinations.iter().map(Path::new).filter(|path| path.is_absolute()) {
            let around = destination.parent().filter(|_| destination.ends_with(HISTORY_DIR)).map(Path::to_owned);
            let names = [dir.file_name().unwrap_or_default(), DIR.as_ref()];
            let beside = destination.ancestors().skip(1).flat_map(|folder| names.map(|name| folder.join(name)));
            for former in around.into_iter().chain(beside) {
                if has_other_copy(&former, dir, cluster) {
                    found.push(Self::Copied(former));
                } else if !destination.exists() && counterpart(destination, &former, dir).exists() {
                    found.push(Self::Renamed(former));
                }
            }
        }
        found
    }

    /// The directory of the original, if this one is a copy.
    pub fn original(&self) -> Option<&Path> {
        match self {
            Self::Renamed(_) => None,
            Self::Copied(original) => Some(original),
        }
    }

    /// The new path of a file or directory, if it has come along to `dir`.
    pub fn follow(&self, path: &Path, dir: &Path) -> Option<PathBuf> {
        let (Self::Renamed(former) | Self::Copied(former)) = self;
        let new = counterpart(path, former, dir);
        let has_come_along = match self {
            _ if !path.is_absolute() => false,
            _ if path.starts_with(former) => true,
            Self::Renamed(_) => new.exists() && !path.exists(),
            Self::Copied(_) => new.exists() && !is_same(&new, path),
        };
        has_come_along.then_some(new)
    }
}

/// Whether `other` is not `dir`, and has the same cluster.
pub(super) fn has_other_copy(other: &Path, dir: &Path, cluster: ClusterId) -> bool {
    Place::open(other).is_ok_and(|place| place.is_some_and(|place| place.cluster() == cluster)) && !is_same(other, dir)
}

/// The path that is to `dir` what `path` is to `former`.
fn counterpart(path: &Path, former: &Path, dir: &Path) -> PathBuf {
    let shared = path.components().zip(former.components()).take_while(|(left, right)| left == right).count();
    let above = dir.ancestors().nth(former.components().count() - shared).unwrap_or(Path::new("/"));
    above.components().chain(path.components().skip(shared)).collect()
}

fn is_same(left: &Path, right: &Path) -> bool {
    left.canonicalize().is_ok_and(|left| right.canonicalize().is_ok_and(|right| left == right))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unmarked_copy_beside_its_original_is_found_and_the_original_is_no_copy() {
        let root = tempfile::tempdir().unwrap();
        let (original, copy) = (root.path().join(DIR), root.path().join("copy"));
        let cluster = Place::create(&original).unwrap().cluster();
        assert!(std::process::Command::new("cp").arg("-R").args([&original, &copy]).status().unwrap().success());
        let destinations = BTreeSet::from(["s3://bucket/backups".to_owned()]);
        assert_eq!(Origin::from_destinations(&destinations, &original, cluster), []);
        assert_eq!(Origin::from_destinations(&destinations, &copy, cluster), [Origin::Copied(original)]);
    }

    #[test]
    fn a_path_follows_only_if_its_files_have_come_along() {
        let root = tempfile::tempdir().unwrap();
        let path = |relative: &str| root.path().join(relative);
        for dir in ["old/both", "new/both", "new/moved", "old/left", "shared"] {
            std::fs::create_dir_all(path(dir)).unwrap();
        }
        // Each path, and whether it follows a rename and a copy.
        let cases = [
            ("old/data/deleted", true, true),
            ("old/moved", true, true),
            ("old/both", false, true),
            ("old/left", false, false),
            ("shared", false, false),
        ];
        let (renamed, copied) = (Origin::Renamed(path("old/data")), Origin::Copied(path("old/data")));
        for (old, follows_rename, follows_copy) in cases {
            let found = [&renamed, &copied].map(|origin| origin.follow(&path(old), &path("new/data")));
            let expected =
                [follows_rename, follows_copy].map(|follows| follows.then(|| path(&old.replace("old", "new"))));
            assert_eq!(found, expected, "{old}");
        }
        assert_eq!(copied.follow(Path::new("s3://bucket/old/both"), &path("new/data")), None);
        assert_eq!(copied.follow(&path("old/both"), &path("old/second-data")), None);
    }
}
