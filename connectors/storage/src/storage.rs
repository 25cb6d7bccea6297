//! One interface for a directory and a prefix in a bucket.

use std::path::PathBuf;
use std::time::SystemTime;
use std::{fmt, io};

use bytes::Bytes;

use crate::settings::Settings;
use crate::{Bucket, StorageError, directory};

/// A location that holds objects. Object names are relative to it and use `/` as the separator.
#[derive(Clone)]
pub struct Storage {
    location: String,
    backend: Backend,
}

#[derive(Clone)]
enum Backend {
    Directory(PathBuf),
    /// A bucket and a key prefix without a trailing slash.
    Bucket(Bucket, String),
}

/// An entry of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The name, relative to the storage location.
    pub name: String,
    /// The size.
    pub bytes: u64,
    /// When it was written, by the clock of the storage.
    pub modified: SystemTime,
}

/// Whether a location starts with `SCHEME://`, supported or not.
pub fn is_url(location: &str) -> bool {
    location.split_once("://").is_some_and(|(scheme, _)| {
        !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-".contains(&byte))
    })
}

impl Storage {
    /// Opens a directory path, a `file://` URL or `s3://BUCKET/PREFIX`. Creates nothing and sends no request.
    ///
    /// # Errors
    /// If the location or the S3 settings in the environment are invalid, or no credentials are configured.
    pub fn open(location: &str) -> Result<Self, StorageError> {
        Self::configured(location, &Settings::from_env())
    }

    /// Like [`Self::open`], but takes the S3 settings from `variables` instead of the environment.
    pub fn open_with(location: &str, variables: &[(&str, String)]) -> Result<Self, StorageError> {
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        Self::configured(location, &Settings::new(variables))
    }

    /// Empty storage in memory, shared by its clones.
    pub fn in_memory() -> Self {
        Self { location: "memory".into(), backend: Backend::Bucket(Bucket::in_memory(), String::new()) }
    }

    /// The location in a form that does not depend on the working directory.
    pub fn absolute(&self) -> String {
        match &self.backend {
            Backend::Directory(path) => path.components().as_path().display().to_string(),
            Backend::Bucket(..) => self.location.trim_end_matches('/').to_owned(),
        }
    }

    /// Writes an object atomically and durably, replacing any object with that name.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<(), StorageError> {
        match self.resolve(name)? {
            Backend::Directory(path) => blocking("write", path, move |path| directory::put(path, &bytes)).await,
            Backend::Bucket(bucket, key) => bucket.put(&key, bytes).await,
        }
    }

    /// Like [`Self::put`], but returns `false` and changes nothing if the object exists.
    ///
    /// If a retried S3 request finds an object with identical contents, it counts as written by this call. Writers that
    /// compete for a name must therefore write distinct contents.
    pub async fn put_new(&self, name: &str, bytes: Bytes) -> Result<bool, StorageError> {
        match self.resolve(name)? {
            Backend::Directory(path) => blocking("write", path, move |path| directory::put_new(path, &bytes)).await,
            Backend::Bucket(bucket, key) => bucket.put_new(&key, bytes).await,
        }
    }

    /// Reads a whole object; `None` if it does not exist.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, StorageError> {
        match self.resolve(name)? {
            Backend::Directory(path) => blocking("read", path, directory::get).await,
            Backend::Bucket(bucket, key) => bucket.get(&key).await,
        }
    }

    /// Lists the objects under `dir` (`""` for all) recursively, sorted by name. A missing directory is empty; a missing
    /// bucket is an error.
    pub async fn list(&self, dir: &str) -> Result<Vec<Object>, StorageError> {
        let mut objects = match self.resolve(dir)? {
            Backend::Directory(path) => blocking("list", path, directory::list).await?,
            Backend::Bucket(bucket, key) => bucket.list(&key).await?,
        };
        objects.iter_mut().for_each(|object| object.name = join(dir, &object.name));
        objects.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }

    /// Deletes an object durably, if it exists.
    pub async fn delete(&self, name: &str) -> Result<(), StorageError> {
        match self.resolve(name)? {
            Backend::Directory(path) => blocking("delete", path, directory::delete).await,
            Backend::Bucket(bucket, key) => bucket.delete(&key).await,
        }
    }

    /// Removes the temporary files of interrupted writes under `dir`, and then empty directories, including `dir` unless
    /// it is the location itself. A concurrent write under `dir` may fail. S3 writes leave nothing to remove.
    pub async fn remove_partial_uploads(&self, dir: &str) -> Result<(), StorageError> {
        let clean = if dir.is_empty() { directory::clean } else { directory::clean_and_remove };
        match self.resolve(dir)? {
            Backend::Directory(path) => blocking("clean up", path, clean).await,
            Backend::Bucket(..) => Ok(()),
        }
    }

    fn configured(location: &str, settings: &Settings) -> Result<Self, StorageError> {
        let invalid = |cause: &str| StorageError::invalid(&format!("{location:?}"), cause);
        let backend = if location.starts_with("file://") {
            let url = reqwest::Url::parse(location).ok().filter(|url| url.query().or(url.fragment()).is_none());
            let path = url.and_then(|url| url.to_file_path().ok());
            Backend::Directory(path.ok_or_else(|| invalid("expected file:///ABSOLUTE/PATH"))?)
        } else if is_url(location) || location.starts_with("s3:") {
            let (name, prefix) = Bucket::parse_url(location)?;
            Backend::Bucket(Bucket::configured(name, settings)?, prefix.to_owned())
        } else {
            Backend::Directory(std::path::absolute(location).map_err(|error| invalid(&error.to_string()))?)
        };
        Ok(Self { location: location.to_owned(), backend })
    }

    /// The path or key of a name. Names can come from stored files, so they must not lead out of the location.
    fn resolve(&self, name: &str) -> Result<Backend, StorageError> {
        if name.starts_with('/') || object_store::path::Path::parse(name).is_err() {
            return Err(StorageError::invalid(&format!("{name:?} in {self}"), "invalid object name"));
        }
        Ok(match &self.backend {
            Backend::Directory(root) => Backend::Directory(root.join(name)),
            Backend::Bucket(bucket, prefix) => Backend::Bucket(bucket.clone(), join(prefix, name)),
        })
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location)
    }
}

impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Storage").field(&self.location).finish()
    }
}

fn join(dir: &str, name: &str) -> String {
    format!("{}/{name}", dir.trim_end_matches('/')).trim_matches('/').to_owned()
}

#[allow(clippy::disallowed_methods, reason = "these are the user's files, not those of a node's `Disk`")]
async fn blocking<T: Send + 'static>(
    action: &'static str,
    path: PathBuf,
    work: impl FnOnce(&std::path::Path) -> io::Result<T> + Send + 'static,
) -> Result<T, StorageError> {
    let object = path.display().to_string();
    let result = tokio::task::spawn_blocking(move || work(&path)).await;
    result.unwrap_or_else(|error| Err(error.into())).map_err(|cause| StorageError::new(action, object, cause))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    async fn names(storage: &Storage, dir: &str) -> Vec<String> {
        storage.list(dir).await.unwrap().into_iter().map(|object| object.name).collect()
    }

    #[tokio::test]
    async fn a_directory_and_memory_behave_alike() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("new dir");
        let url = format!("file://{}/new%20dir", dir.path().display());
        for storage in [Storage::in_memory(), Storage::open(&url).unwrap()] {
            assert!(names(&storage, "").await.is_empty());
            assert_eq!(storage.get("a/b").await.unwrap(), None);
            storage.delete("a/b").await.unwrap();
            storage.remove_partial_uploads("a").await.unwrap();
            assert!(!root.exists());
            for name in ["ab", "a/c/50% #1", "a/b"] {
                assert!(storage.put_new(name, "first".into()).await.unwrap());
            }
            assert!(!storage.put_new("ab", "second".into()).await.unwrap());
            assert_eq!(storage.get("ab").await.unwrap().unwrap(), "first");
            storage.put("ab", "third".into()).await.unwrap();
            assert_eq!(storage.get("ab").await.unwrap().unwrap(), "third");
            assert_eq!(names(&storage, "a/").await, ["a/b", "a/c/50% #1"]);
            storage.delete("a/b").await.unwrap();
            assert_eq!(names(&storage, "").await, ["a/c/50% #1", "ab"]);
            for name in ["../x", "/x", "a//b"] {
                assert!(storage.get(name).await.unwrap_err().to_string().contains("invalid object name"));
            }
        }
        for (name, mode) in [("", 0o700), ("a/c", 0o700), ("ab", 0o600)] {
            assert_eq!(root.join(name).metadata().unwrap().permissions().mode() & 0o777, mode);
        }
    }

    #[tokio::test]
    async fn partial_uploads_are_not_listed_and_are_removed_only_under_the_given_directory() {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::open(dir.path().to_str().unwrap()).unwrap();
        storage.put("a/kept", "x".into()).await.unwrap();
        let partial = ["a", "a/b/c", "other"].map(|name| directory::stage(&dir.path().join(name), b"x").unwrap());
        assert_eq!(names(&storage, "").await, ["a/kept"]);
        storage.remove_partial_uploads("a").await.unwrap();
        assert_eq!(partial.map(|path| path.exists()), [false, false, true]);
        assert!(!dir.path().join("a/b").exists());
        assert_eq!(names(&storage, "").await, ["a/kept"]);
    }

    #[test]
    fn invalid_locations_are_rejected_without_repeating_secrets() {
        for (location, cause) in [
            ("https://user:hunter2@host/x", "https:// is not supported"),
            ("s3://user:hunter2@bucket/x", "invalid bucket name"),
            ("s3://", "invalid bucket name"),
            ("s3:/bucket", "s3://BUCKET/PATH"),
            ("s3://bucket/a//b", "segment"),
            ("file://relative/path", "ABSOLUTE"),
            ("", "empty"),
        ] {
            let message = Storage::open_with(location, &[]).unwrap_err().to_string();
            assert!(message.contains(cause) && !message.contains("hunter2"), "{message}");
        }
    }
}
