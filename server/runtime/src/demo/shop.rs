//! The demo's sample data set: a shop's catalog, data files and ranking view.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use stoa_client::Client;
use stoa_definitions::load_definitions;
use stoa_env::Transport;
use stoa_load::{LoadRequest, OnBad, Silent, TextOptions, UnknownColumns, load};

/// The feature groups and their files, in load order.
pub const GROUPS: [(&str, &str); 5] = [
    ("customers/household_profile@1", "household_profile.parquet"),
    ("shop/household_activity@1", "household_activity.parquet"),
    ("shop/product_catalog@1", "product_catalog.parquet"),
    ("shop/product_activity@1", "product_activity.parquet"),
    ("shop/product_store_promo@1", "product_store_promo.parquet"),
];
/// The ranking view. It combines a household's features with those of products in one store.
pub const VIEW: &str = "shop/rank_products@1";
/// The view's key columns.
pub const VIEW_KEYS: [&str; 3] = ["household_id", "product_id", "store_id"];
/// The timeout for applying the definitions.
const APPLY_LIMIT: Duration = Duration::from_secs(10);

/// Applies the definitions and loads all files. Returns the number of acknowledged rows.
pub async fn load_shop<T: Transport>(client: &Client<T>, data: &Path) -> anyhow::Result<u64> {
    client.apply(load_definitions(&data.join("shop.yaml"))?, APPLY_LIMIT).await?;
    let mut rows = 0;
    for (group, file) in GROUPS {
        let request = LoadRequest {
            group: group.into(),
            file: data.join("data").join(file),
            name: Some("demo".into()),
            on_bad: OnBad::Abort,
            unknown_columns: UnknownColumns::Refuse,
            map: Vec::new(),
            text: TextOptions::default(),
            rows_per_batch: 1_000,
            at_us: None,
        };
        let loaded = load(client, &request, Arc::new(Silent)).await.with_context(|| format!("loading {file}"))?;
        rows += loaded.rows_acknowledged;
    }
    Ok(rows)
}

/// The definitions and data files, embedded in the binary.
const FILES: [(&str, &[u8]); 6] = [
    ("shop.yaml", include_bytes!("../../../../examples/demo/shop.yaml")),
    ("data/household_profile.parquet", include_bytes!("../../../../examples/demo/data/household_profile.parquet")),
    ("data/household_activity.parquet", include_bytes!("../../../../examples/demo/data/household_activity.parquet")),
    ("data/product_catalog.parquet", include_bytes!("../../../../examples/demo/data/product_catalog.parquet")),
    ("data/product_activity.parquet", include_bytes!("../../../../examples/demo/data/product_activity.parquet")),
    ("data/product_store_promo.parquet", include_bytes!("../../../../examples/demo/data/product_store_promo.parquet")),
];

/// The directory with the catalog and its rows.
#[derive(Debug)]
pub struct ShopData {
    dir: PathBuf,
    /// The temporary directory, if the embedded files were unpacked. Dropping it deletes them.
    _unpacked: Option<tempfile::TempDir>,
}

impl ShopData {
    /// Uses the given directory, which must be laid out like `examples/demo`, or else unpacks the embedded files.
    pub fn open(given: Option<&Path>) -> anyhow::Result<Self> {
        if let Some(dir) = given {
            return Ok(Self { dir: dir.to_owned(), _unpacked: None });
        }
        let unpacked = tempfile::Builder::new().prefix("stoa-demo-data-").tempdir()?;
        std::fs::create_dir(unpacked.path().join("data"))?;
        for (name, bytes) in FILES {
            std::fs::write(unpacked.path().join(name), bytes)?;
        }
        Ok(Self { dir: unpacked.path().to_owned(), _unpacked: Some(unpacked) })
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.dir
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_binary_embeds_all_demo_files() {
        let data = ShopData::open(None).unwrap();
        load_definitions(&data.path().join("shop.yaml")).unwrap();
        for (_, file) in GROUPS {
            assert!(data.path().join("data").join(file).is_file(), "{file}");
        }
    }
}
