//! Objects as files, addressed by absolute paths.
//!
//! The local backend of `object_store` cannot restrict permissions or find the temporary files of a killed process.

use std::fs::{self, DirBuilder, DirEntry, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::Object;

/// The name prefix of files that are still being written.
const PARTIAL: &str = ".stoa-partial-";

pub(crate) fn put(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let staged = stage(parent(path), bytes)?;
    fs::rename(&staged, path).inspect_err(|_| discard(&staged))?;
    sync(parent(path))
}

pub(crate) fn put_new(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    let staged = stage(parent(path), bytes)?;
    // NFS has no exclusive rename, and some other file systems have no hard links.
    let published = renameat_with(CWD, &staged, CWD, path, RenameFlags::NOREPLACE);
    let published = published.or_else(|_| fs::hard_link(&staged, path));
    discard(&staged);
    match published {
        Ok(()) => sync(parent(path)).map(|()| true),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(error),
    }
}

pub(crate) fn get(path: &Path) -> io::Result<Option<Bytes>> {
    if_found(fs::read(path).map(Bytes::from))
}

/// The files under `dir`, with names relative to it.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<Object>> {
    let mut objects = Vec::new();
    for entry in entries(dir)?.iter().filter(|entry| !is_partial(entry)) {
        let Some(metadata) = if_found(fs::metadata(entry.path()))? else { continue };
        let name = entry.file_name().to_string_lossy().into_owned();
        if metadata.is_dir() {
            let nested = list(&entry.path())?.into_iter();
            objects.extend(nested.map(|object| Object { name: format!("{name}/{}", object.name), ..object }));
        } else {
            objects.push(Object { name, bytes: metadata.len(), modified: metadata.modified()? });
        }
    }
    Ok(objects)
}

pub(crate) fn delete(path: &Path) -> io::Result<()> {
    if_found(fs::remove_file(path).and_then(|()| sync(parent(path)))).map(drop)
}

/// Removes temporary files and empty directories under `dir`, without following links.
pub(crate) fn clean(dir: &Path) -> io::Result<()> {
    for entry in entries(dir)? {
        if entry.file_type()?.is_dir() {
            clean_and_remove(&entry.path())?;
        } else if is_partial(&entry) {
            if_found(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}

/// Like [`clean`], and removes `dir` if it is then empty.
pub(crate) fn clean_and_remove(dir: &Path) -> io::Result<()> {
    clean(dir)?;
    let _kept_if_in_use = fs::remove_dir(dir);
    Ok(())
}

/// Writes and syncs a temporary file in `dir`.
pub(crate) fn stage(dir: &Path, bytes: &[u8]) -> io::Result<PathBuf> {
    // Keeps a write from using a directory that another thread has created but not yet synced.
    static CREATING: Mutex<()> = Mutex::new(());
    let creating = CREATING.lock().unwrap_or_else(PoisonError::into_inner);
    create_dirs(dir)?;
    drop(creating);
    let path = dir.join(format!("{PARTIAL}{:016x}", RandomState::new().hash_one(0)));
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).inspect_err(|_| discard(&path))?;
    Ok(path)
}

fn create_dirs(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    for dir in missing.into_iter().rev() {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        sync(parent(dir))?;
    }
    Ok(())
}

fn entries(dir: &Path) -> io::Result<Vec<DirEntry>> {
    let entries = if_found(fs::read_dir(dir))?.into_iter().flatten();
    // The root of a mounted volume has this directory, which only the superuser can read.
    entries.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.file_name() == "lost+found")).collect()
}

fn is_partial(entry: &DirEntry) -> bool {
    entry.file_name().to_string_lossy().starts_with(PARTIAL)
}

fn discard(staged: &Path) {
    let _left_for_clean = fs::remove_file(staged);
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
