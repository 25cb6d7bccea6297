//! Reads snapshots as docs/internals/storage.md specifies them, and finds corruption in their durable files. Like the
//! log reader, it is independent of the production code.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::environment::disk::SimDisk;

/// A flag in a manifest's chunk length: the state machine's chunk continues in the next file.
const CONTINUED: u32 = 1 << 31;
/// The size of the magic number and partition ID that start a manifest or a `replica` file.
const HEAD: usize = 16;

/// A corrupt file that a replica needs in order to start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorruptFile {
    /// The ID of the Raft group.
    pub group: u64,
    /// The replica that owns the file. `None` if that is unknown, as when the `replica` file itself is corrupt.
    pub replica: Option<u64>,
    /// The path of the file.
    pub file: PathBuf,
}

/// The snapshot files of one Raft group.
#[derive(Default)]
struct Files {
    /// The directories of complete snapshots, by index, term and number.
    snapshots: BTreeMap<(u64, u64, u64), PathBuf>,
    /// The `replica` file, which names the owner.
    replica_file: Option<PathBuf>,
}

/// What the `replica` file says about the owner of the snapshots.
enum ReplicaFile {
    Live(Option<u64>),
    /// The replica is erased or not initialized yet, so it needs none of the files.
    Gone,
    Damaged,
}

/// The corrupt files in the newest snapshot of each live replica, or in its `replica` file.
///
/// Files that are missing or not fully synced are left to other checkers.
pub fn damaged(disk: &SimDisk) -> Vec<CorruptFile> {
    let mut groups: BTreeMap<u64, Files> = BTreeMap::new();
    for path in disk.paths().into_iter().filter(|path| path.starts_with("snapshots")) {
        let parts: Vec<&str> = path.iter().map(|part| part.to_str().unwrap_or_default()).collect();
        match parts[1..] {
            [group, "replica"] => {
                let Ok(group) = group.parse() else { continue };
                groups.entry(group).or_default().replica_file = Some(path.clone());
            }
            [group, name, "manifest"] => {
                let Some((group, position)) = group.parse().ok().zip(parse_name(name)) else { continue };
                let dir = path.parent().expect("it lies in a directory").to_owned();
                groups.entry(group).or_default().snapshots.insert(position, dir);
            }
            _ => {}
        }
    }
    groups.iter().filter_map(|(group, files)| files.find_corruption(disk, *group)).collect()
}

/// The index and chunks of a Raft group's newest durable snapshot. Returns `None` if its index is `known` or a file is
/// corrupt.
pub fn newest(disk: &SimDisk, group: u64, known: Option<u64>) -> Option<(u64, Vec<Vec<u8>>)> {
    let dir_of_group = Path::new("snapshots").join(group.to_string());
    disk.durable(|durable| {
        let files: BTreeMap<&Path, &[u8]> =
            durable.below(&dir_of_group).map(|(path, _, bytes)| (path, bytes)).collect();
        let dirs = files.keys().filter_map(|path| path.parent());
        let positions = dirs.filter_map(|dir| Some((parse_name(dir.file_name()?.to_str()?)?, dir)));
        let ((index, ..), dir) = positions.max().filter(|(position, _)| Some(position.0) != known)?;
        let listed = chunks(without_checksum(files.get(&*dir.join("manifest"))?)?)?;
        let read = |(number, (_, crc)): (usize, (u32, u32))| {
            let bytes = files.get(&*dir.join(format!("{number:08}.chunk")))?;
            (crc32fast::hash(bytes) == crc).then(|| bytes.to_vec())
        };
        Some((index, listed.into_iter().enumerate().map(read).collect::<Option<_>>()?))
    })
}

/// Parses the index, term and number in the name of a complete snapshot. The name of one that is being written or
/// deleted starts with a word.
fn parse_name(name: &str) -> Option<(u64, u64, u64)> {
    let mut parts = name.split('-').map(|part| part.parse().ok());
    let position = (parts.next()??, parts.next()??, parts.next()??);
    parts.next().is_none().then_some(position)
}

impl Files {
    fn find_corruption(&self, disk: &SimDisk, group: u64) -> Option<CorruptFile> {
        let replica =
            match self.replica_file.as_ref().map_or(ReplicaFile::Live(None), |path| read_replica_file(disk, path)) {
                ReplicaFile::Live(replica) => replica,
                ReplicaFile::Gone => return None,
                ReplicaFile::Damaged => {
                    return Some(CorruptFile { group, replica: None, file: self.replica_file.clone()? });
                }
            };
        // Any snapshot at the newest position will do, so all of them must be corrupt.
        let (newest, _) = self.snapshots.last_key_value()?;
        let reach_as_far =
            self.snapshots.iter().filter(|(position, _)| (position.0, position.1) == (newest.0, newest.1));
        let corrupt: Option<Vec<PathBuf>> = reach_as_far.map(|(_, dir)| corrupt_file(disk, dir)).collect();
        Some(CorruptFile { group, replica, file: corrupt?.pop()? })
    }
}

/// The first corrupt file of a snapshot, if there is one.
fn corrupt_file(disk: &SimDisk, dir: &Path) -> Option<PathBuf> {
    let path = dir.join("manifest");
    let manifest = durable(disk, &path)?;
    let Some(chunks) = without_checksum(&manifest).and_then(chunks) else { return Some(path) };
    chunks.into_iter().enumerate().find_map(|(number, (length, crc))| {
        let path = dir.join(format!("{number:08}.chunk"));
        let bytes = durable(disk, &path)?;
        (bytes.len() != length as usize || crc32fast::hash(&bytes) != crc).then_some(path)
    })
}

/// The length and checksum of each chunk file in a manifest.
fn chunks(manifest: &[u8]) -> Option<Vec<(u32, u32)>> {
    let meta = u32_at(manifest, HEAD)? as usize;
    let list = manifest.get(HEAD + 4 + meta..)?;
    let count = u32_at(list, 0)? as usize;
    (0..count).map(|at| Some((u32_at(list, 4 + 8 * at)? & !CONTINUED, u32_at(list, 8 + 8 * at)?))).collect()
}

fn read_replica_file(disk: &SimDisk, path: &Path) -> ReplicaFile {
    let Some(bytes) = durable(disk, path) else { return ReplicaFile::Live(None) };
    let Some(body) = without_checksum(&bytes) else { return ReplicaFile::Damaged };
    let id = |at: usize| body.get(at..at + 8).map(|id| u64::from_le_bytes(id.try_into().expect("it is eight bytes")));
    match (body.get(..8), body.get(HEAD)) {
        (Some(b"STOARPL1"), _) => ReplicaFile::Live(id(HEAD)),
        (Some(b"STOARPL2"), Some(1)) => ReplicaFile::Live(id(HEAD + 1)),
        (Some(b"STOARPL2"), Some(2 | 3)) => ReplicaFile::Gone,
        _ => ReplicaFile::Damaged,
    }
}

/// The content of a file, if it exists and is fully synced.
fn durable(disk: &SimDisk, path: &Path) -> Option<Vec<u8>> {
    let bytes = disk.paths().iter().any(|known| known == path).then(|| disk.bytes(path))?;
    (disk.synced_bytes(path) == bytes.len()).then_some(bytes)
}

/// The content of a file without its trailing checksum, if the checksum matches.
fn without_checksum(bytes: &[u8]) -> Option<&[u8]> {
    let (body, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
    (crc32fast::hash(body).to_le_bytes() == crc).then_some(body)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at.checked_add(4)?)?.try_into().ok()?))
}
