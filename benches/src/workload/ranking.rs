//! The `ranking` workload: reads the demo's view over five feature groups for one household and 100 products in one
//! store. Responses are verified against the demo's files.

use std::path::PathBuf;
use std::sync::Arc;

use stoa_client::{ReadOptions, View};
use stoa_env::Transport;
use stoa_runtime::demo::shop::{ShopData, VIEW, load_shop};
use stoa_runtime::demo::truth::Truth;

use crate::data::rows::mix;
use crate::harness::fixture::{BenchClient, BenchTransport};
use crate::loadgen::{Outcome, Service};

/// Products per request.
pub const PRODUCTS: usize = 100;
/// One response in this many is verified value by value.
const CHECK_EVERY: u64 = 16;

/// Reads of the demo's view.
pub struct Ranking<T: Transport> {
    view: View<T>,
    truth: Arc<Truth>,
    options: ReadOptions,
}

impl Ranking<BenchTransport> {
    /// Loads the demo's files from `data`, or from their default location, and opens the view.
    pub async fn load(client: &BenchClient, data: Option<PathBuf>, options: ReadOptions) -> anyhow::Result<Self> {
        let data = ShopData::open(data.as_deref())?;
        load_shop(client, data.path()).await?;
        let truth = Arc::new(Truth::read(client, data.path()).await?);
        Ok(Self { view: client.view(VIEW).await?, truth, options })
    }
}

impl<T: Transport> Service for Ranking<T> {
    async fn call(&self, n: u64) -> Outcome {
        let mut random = mix(n);
        let request = self.truth.request(
            || {
                random = mix(random);
                random
            },
            PRODUCTS,
        );
        let rows = match request.rows() {
            Ok(rows) => rows,
            Err(error) => return Outcome::Failed(error.to_string()),
        };
        let answer = match self.view.get(&rows, &self.options).await {
            Ok(answer) => answer,
            Err(error) => return Outcome::Failed(error.to_string()),
        };
        if !answer.is_complete() || answer.is_stale() {
            return Outcome::Failed("the answer is not complete".into());
        }
        let checked = n.is_multiple_of(CHECK_EVERY);
        match checked.then(|| self.truth.compare(&request, &answer)) {
            None | Some(Ok((_, 0))) => Outcome::Answered { checked },
            Some(Ok((compared, wrong))) => Outcome::Wrong(format!("request {n}: {wrong} of {compared} values")),
            Some(Err(error)) => Outcome::Wrong(format!("request {n}: {error:#}")),
        }
    }
}
