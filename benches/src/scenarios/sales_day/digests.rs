//! Lets the sales day compare replicas, which the Python client cannot do.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use stoa_runtime::cli::Connect;

const DEADLINE: Duration = Duration::from_secs(30);

/// Prints a JSON object with each partition's list of replica digests, which include the log position.
pub fn print_digests(connect: &Connect) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Runtime::new()?;
    let _context = runtime.enter();
    let client = runtime.block_on(connect.client())?;
    let mut digests = BTreeMap::<_, Vec<_>>::new();
    for partition in client.map().partitions_in_use() {
        for replica in &partition.replicas {
            let digest = runtime.block_on(client.digest(replica.node, partition.id, DEADLINE))?;
            digests.entry(partition.id.0).or_default().push(format!("{digest:?}"));
        }
    }
    println!("{}", serde_json::to_string(&digests)?);
    Ok(ExitCode::SUCCESS)
}
