//! Requests to one bucket, with retries.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};
use tokio::time::Instant;

use crate::error::{explain, is_missing, is_transient, status};
use crate::settings::Settings;
use crate::{Object, StorageError};

/// The pause between attempts doubles within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// An S3 bucket. Keys are used literally, without percent-decoding.
#[derive(Clone)]
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    url: String,
    servers: String,
    retry_time: Duration,
}

/// Identifies the contents of an object at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectVersion {
    /// The size.
    pub bytes: u64,
    /// The ETag, or the modification time if the server sends none.
    pub tag: String,
}

impl Bucket {
    /// Splits `s3://BUCKET/KEY` or `s3a://BUCKET/KEY` into the bucket name and the key, without a trailing slash.
    pub fn parse_url(url: &str) -> Result<(&str, &str), StorageError> {
        // A malformed URL may contain a password, so it is not repeated.
        let invalid =
            |cause: &str| StorageError::invalid("the URL", &format!("{cause}; use s3://BUCKET/PATH or a local path"));
        let (scheme, rest) = url.split_once("://").ok_or_else(|| invalid("it lacks ://"))?;
        if !matches!(scheme.to_ascii_lowercase().as_str(), "s3" | "s3a") {
            return Err(invalid(&format!("{scheme}:// is not supported")));
        }
        let (name, key) = rest.split_once('/').unwrap_or((rest, ""));
        let is_valid = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        if !is_valid || !name.starts_with(char::is_alphanumeric) {
            return Err(invalid("invalid bucket name"));
        }
        if key.starts_with('/') || Path::parse(key).is_err() {
            return Err(StorageError::invalid(url, "a path segment is empty, `.` or `..`, or has a control character"));
        }
        Ok((name, key.trim_end_matches('/')))
    }

    /// Opens a bucket by name, with the settings in the environment. Sends no request.
    pub fn open(name: &str) -> Result<Self, StorageError> {
        Self::configured(name, &Settings::from_env())
    }

    /// The current version of an object; `None` if the object or the bucket does not exist.
    pub async fn version(&self, key: &str) -> Result<Option<ObjectVersion>, StorageError> {
        let meta = self.retry("read", key, |path| async move { if_found(self.store.head(&path).await) }).await?;
        Ok(meta.as_ref().map(version_of))
    }

    /// Reads a non-empty range of one version of an object; `None` if the object has been replaced or deleted.
    pub async fn read(
        &self,
        key: &str,
        version: &ObjectVersion,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, StorageError> {
        let options = &GetOptions { range: Some(range.into()), ..GetOptions::default() };
        let attempt = |path| async move {
            match if_found(self.store.get_opts(&path, options.clone()).await) {
                Ok(Some(found)) if version_of(&found.meta) == *version => found.bytes().await.map(Some),
                // 416: the range is beyond the end of a shorter replacement.
                Err(error) if status(&error) != Some(416) => Err(error),
                _ => Ok(None),
            }
        };
        self.retry("read", key, attempt).await
    }

    /// The names directly under a prefix: objects with their size, and nested prefixes with `None`.
    pub async fn children(&self, prefix: &str) -> Result<Vec<(String, Option<u64>)>, StorageError> {
        let attempt = |path| async move { self.store.list_with_delimiter(Some(&path)).await };
        let found = self.retry("list", prefix, attempt).await?;
        let objects = found.objects.iter().map(|meta| (&meta.location, Some(meta.size)));
        let all = objects.chain(found.common_prefixes.iter().map(|path| (path, None)));
        Ok(all.filter_map(|(path, bytes)| Some((relative(path, prefix)?, bytes))).collect())
    }

    /// The objects under a prefix whose relative names sort after `name`. The server skips the others.
    pub async fn list_after(&self, prefix: &str, name: &str) -> Result<Vec<Object>, StorageError> {
        let attempt = |path: Path| {
            let offset = Path::from_iter(path.parts().chain([name.into()]));
            self.store.list_with_offset(Some(&path), &offset).try_collect()
        };
        Ok(objects_under(prefix, self.retry("list", prefix, attempt).await?))
    }

    pub(crate) fn configured(name: &str, settings: &Settings) -> Result<Self, StorageError> {
        let url = format!("s3://{name}");
        let invalid = |cause: String| StorageError::invalid(&url, &cause);
        let (servers, retry_time) = (settings.servers().map_err(invalid)?, settings.retry_time().map_err(invalid)?);
        let store = Arc::new(settings.client(name).map_err(invalid)?);
        Ok(Self { store, url, servers, retry_time })
    }

    pub(crate) fn in_memory() -> Self {
        let store = Arc::new(InMemory::new());
        Self { store, url: "memory".into(), servers: String::new(), retry_time: Duration::ZERO }
    }

    pub(crate) async fn put(&self, key: &str, bytes: Bytes) -> Result<(), StorageError> {
        let bytes = &bytes;
        self.retry("write", key, |path| async move { self.store.put(&path, bytes.clone().into()).await }).await?;
        Ok(())
    }

    pub(crate) async fn put_new(&self, key: &str, bytes: Bytes) -> Result<bool, StorageError> {
        let (bytes, mut attempts) = (&bytes, 0);
        let attempt = |path| {
            attempts += 1;
            async move {
                match self.store.put_opts(&path, bytes.clone().into(), PutMode::Create.into()).await {
                    Err(error @ Error::AlreadyExists { .. }) if !is_transient(&error) => Ok(false),
                    other => other.map(|_| true),
                }
            }
        };
        let created = self.retry("write", key, attempt).await?;
        // An earlier attempt may have succeeded although its response was lost.
        Ok(created || (attempts > 1 && self.get(key).await?.as_ref() == Some(bytes)))
    }

    pub(crate) async fn get(&self, key: &str) -> Result<Option<Bytes>, StorageError> {
        let attempt = |path| async move { if_found(async { self.store.get(&path).await?.bytes().await }.await) };
        self.retry("read", key, attempt).await
    }

    /// The objects under a prefix, with names relative to it.
    pub(crate) async fn list(&self, prefix: &str) -> Result<Vec<Object>, StorageError> {
        let found = self.retry("list", prefix, |path| self.store.list(Some(&path)).try_collect()).await?;
        Ok(objects_under(prefix, found))
    }

    pub(crate) async fn delete(&self, key: &str) -> Result<(), StorageError> {
        self.retry("delete", key, |path| async move { if_found(self.store.delete(&path).await) }).await.map(drop)
    }

    /// Retries whole operations. The retries of `object_store` omit interrupted conditional writes and listings.
    #[allow(clippy::disallowed_methods, reason = "runs in commands, never in a node")]
    async fn retry<T, F: Future<Output = Result<T, Error>>>(
        &self,
        action: &'static str,
        key: &str,
        mut attempt: impl FnMut(Path) -> F,
    ) -> Result<T, StorageError> {
        let failed = |error| StorageError::new(action, format!("{}/{key}", self.url), explain(&error, &self.servers));
        let path = Path::parse(key).map_err(|error| failed(Error::from(error)))?;
        let (mut first_failure, mut pause) = (None, PAUSE_MIN);
        loop {
            let error = match attempt(path.clone()).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if !is_transient(&error) || first_failure.get_or_insert_with(Instant::now).elapsed() >= self.retry_time {
                return Err(failed(error));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bucket").field(&self.url).finish()
    }
}

fn version_of(meta: &ObjectMeta) -> ObjectVersion {
    ObjectVersion { bytes: meta.size, tag: meta.e_tag.clone().unwrap_or_else(|| meta.last_modified.to_string()) }
}

fn objects_under(prefix: &str, found: Vec<ObjectMeta>) -> Vec<Object> {
    let object = |meta: ObjectMeta| {
        let name = relative(&meta.location, prefix)?;
        Some(Object { name, bytes: meta.size, modified: meta.last_modified.into() })
    };
    found.into_iter().filter_map(object).collect()
}

/// `None` for the empty marker object that some tools create for the folder itself.
fn relative(path: &Path, prefix: &str) -> Option<String> {
    let name = path.as_ref().strip_prefix(prefix)?.trim_start_matches('/');
    (!name.is_empty()).then(|| name.to_owned())
}

fn if_found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if is_missing(&error) => Ok(None),
        other => other.map(Some),
    }
}
