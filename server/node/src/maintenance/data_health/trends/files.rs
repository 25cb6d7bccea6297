//! One file for each view, named by its ID: a `ViewTrends` between a magic number and a CRC-32.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use stoa_env::{BoxedDisk, Disk};
use stoa_protocol::about::FullName;
use stoa_protocol::trends::ViewTrends;
use stoa_protocol::{ViewId, Wire};
use tokio::sync::{Mutex, MutexGuard};

use super::series;
use crate::context::{read_if_exists, remove_if_exists, verify_checksum, write_atomic};

const DIRECTORY: &str = "trends";
const MAGIC: &[u8; 8] = b"STOATRD1";
/// The size of one view's points. They are rewritten and sent to the other members after each check.
const VIEW_BYTES_MAX: usize = 1 << 20;
/// The size of all views' points. Each view gets an equal share.
const TOTAL_BYTES_MAX: usize = 256 << 20;
/// A file also has the names of the features.
const FILE_BYTES_MAX: usize = 2 * VIEW_BYTES_MAX;

/// The trends that this node has.
pub(crate) struct TrendFiles {
    disk: BoxedDisk,
    /// The views that have a file, once the directory has been listed. It is locked while a file is changed.
    views: Mutex<Option<BTreeSet<ViewId>>>,
}

impl TrendFiles {
    pub(crate) fn new(disk: BoxedDisk) -> Self {
        Self { disk, views: Mutex::default() }
    }

    /// A damaged file counts as empty, and is replaced with the other members' points after the next check.
    pub(super) async fn read(&self, id: ViewId, view: &FullName) -> io::Result<ViewTrends> {
        let bytes = match read_if_exists(&self.disk, &file_name(id), FILE_BYTES_MAX).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
            read => read?,
        };
        let found = bytes.and_then(|bytes| decode(&bytes)).filter(|found| found.id == id && found.view == *view);
        Ok(found.unwrap_or_else(|| ViewTrends::new(id, view.clone(), Vec::new())))
    }

    /// Adds points to a view's file, thins it, and returns its content.
    pub(super) async fn merge(&self, added: ViewTrends, now_us: i64) -> io::Result<ViewTrends> {
        let mut guard = self.lock().await?;
        let views = guard.get_or_insert_default();
        views.insert(added.id);
        let mut trends = self.read(added.id, &added.view).await?;
        series::merge(&mut trends, added);
        series::thin(&mut trends, now_us, VIEW_BYTES_MAX.min(TOTAL_BYTES_MAX / views.len()));
        self.disk.create_dir(Path::new(DIRECTORY)).await?;
        write_atomic(&self.disk, &file_name(trends.id), encode(&trends)).await?;
        Ok(trends)
    }

    pub(super) async fn remove_where(&self, is_dropped: impl Fn(ViewId) -> bool) -> io::Result<()> {
        let mut guard = self.lock().await?;
        let views = guard.get_or_insert_default();
        let dropped = Vec::from_iter(views.iter().copied().filter(|id| is_dropped(*id)));
        for id in dropped {
            // A crash can have left the temporary file of `write_atomic`.
            for name in [format!("{}.new", file_name(id)), file_name(id)] {
                remove_if_exists(&self.disk, Path::new(&name)).await?;
            }
            views.remove(&id);
        }
        Ok(())
    }

    async fn lock(&self) -> io::Result<MutexGuard<'_, Option<BTreeSet<ViewId>>>> {
        let mut views = self.views.lock().await;
        if views.is_none() {
            let paths = match self.disk.list(Path::new(DIRECTORY)).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                listed => listed?,
            };
            *views =
                Some(paths.iter().filter_map(|path| path.file_stem()?.to_str()?.parse().ok()).map(ViewId).collect());
        }
        Ok(views)
    }
}

fn file_name(view: ViewId) -> String {
    format!("{DIRECTORY}/{view}")
}

fn encode(trends: &ViewTrends) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    trends.put(&mut bytes);
    crc32fast::hash(&bytes).put(&mut bytes);
    bytes
}

fn decode(file: &[u8]) -> Option<ViewTrends> {
    ViewTrends::from_bytes(verify_checksum(file)?.strip_prefix(MAGIC)?).ok()
}

#[cfg(test)]
mod tests {
    use stoa_protocol::trends::level;

    use super::*;

    #[test]
    fn a_file_of_format_1_is_read_and_damage_is_found() {
        let file = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/trends-1.bin"));
        let trends = decode(file).unwrap();
        assert_eq!((trends.id, trends.view.to_string()), (ViewId(7), "shop/rank@1".to_owned()));
        let [first, second] = trends.features[0].points[..] else { panic!("{trends:?}") };
        assert_eq!(
            (first.level, first.psi, first.null_share, first.mean),
            (level::NONE, Some(0.01), Some(0.25), Some(19.5))
        );
        assert_eq!((second.at_us, second.level, second.is_ignored, second.mean), (2_000, level::MAJOR, true, None));
        assert_eq!(encode(&trends), file.to_vec());
        assert_eq!(decode(&file[..file.len() - 1]), None);
    }
}
