//! S3 buckets as a source of files.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use stoa_files::{ObjectReader, Remote, Version};
use stoa_storage::{Bucket, ObjectVersion, StorageError};
use tokio::runtime::Handle;

/// The buckets that the arguments of a command name.
pub(crate) struct Buckets(Remote);

struct Reader {
    buckets: BTreeMap<String, Bucket>,
    runtime: Handle,
}

impl Buckets {
    /// Validates the URLs among `files` and, if there are any, the S3 settings. Sends no request.
    pub fn open(files: &[PathBuf]) -> Result<Self, StorageError> {
        let mut buckets = BTreeMap::new();
        for url in files.iter().filter_map(|file| as_url(file)) {
            let (name, _) = Bucket::parse_url(url)?;
            if !buckets.contains_key(name) {
                buckets.insert(name.to_owned(), Bucket::open(name)?);
            }
        }
        Ok(Self(Remote::new(Arc::new(Reader { buckets, runtime: Handle::current() }))))
    }

    /// The storage that holds a file; `None` for a local one.
    pub fn of(&self, file: &Path) -> Option<&Remote> {
        as_url(file).map(|_| &self.0)
    }
}

impl Reader {
    /// Runs a request on the runtime and waits for it. `block_on` would panic in a read-ahead thread that outlives the
    /// runtime.
    fn request<T, F>(&self, url: &Path, request: impl FnOnce(Bucket, String) -> F) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, StorageError>> + Send + 'static,
    {
        let url = url.to_string_lossy();
        let (name, key) = Bucket::parse_url(&url).map_err(StorageError::into_cause)?;
        let bucket = self.buckets.get(name).ok_or(io::ErrorKind::NotFound)?;
        let response = request(bucket.clone(), key.to_owned());
        let (send, receive) = mpsc::channel();
        self.runtime.spawn(async move { send.send(response.await) });
        receive.recv().map_err(|_| io::Error::other("the request was cancelled"))?.map_err(StorageError::into_cause)
    }
}

impl ObjectReader for Reader {
    fn version(&self, url: &Path) -> io::Result<Option<Version>> {
        let found = self.request(url, |bucket, key| async move { bucket.version(&key).await })?;
        Ok(found.map(|ObjectVersion { bytes, tag }| Version { bytes, tag }))
    }

    fn read(&self, url: &Path, version: &Version, range: Range<u64>) -> io::Result<Option<Vec<u8>>> {
        let version = ObjectVersion { bytes: version.bytes, tag: version.tag.clone() };
        let found = self.request(url, |bucket, key| async move { bucket.read(&key, &version, range).await })?;
        Ok(found.map(Vec::from))
    }

    fn list(&self, url: &Path) -> io::Result<Vec<(String, Option<u64>)>> {
        self.request(url, |bucket, key| async move { bucket.children(&key).await })
    }
}

fn as_url(file: &Path) -> Option<&str> {
    file.to_str().filter(|text| stoa_storage::is_url(text))
}
