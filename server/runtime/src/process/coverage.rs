//! Rotates the intervals in which reads of missing rows are counted, and saves their baselines to a file. Without the
//! file, a restart during an incident would make the incident the baseline.

use std::path::PathBuf;
use std::sync::Weak;
use std::time::Duration;

use stoa_env::RealDisk;
use stoa_node::Node;
use stoa_protocol::traffic::INTERVAL_US;

use crate::blocking::run_on_thread;

const FILE: &str = "read-baselines";

pub(super) async fn watch(node: Weak<Node<RealDisk>>, data_dir: PathBuf) {
    let path = data_dir.join(FILE);
    if let Ok(Ok(saved)) = run_on_thread("baselines", move || std::fs::read(path)).await
        && node.upgrade().is_some_and(|node| node.restore_coverage(&saved).is_none())
    {
        tracing::warn!(target: "stoa::machine::coverage", "{FILE} is damaged; learning the baselines again");
    }
    loop {
        tokio::time::sleep(Duration::from_micros(INTERVAL_US.unsigned_abs())).await;
        let Some(unsaved) = node.upgrade().map(|node| node.end_coverage_interval()) else { return };
        let Some(bytes) = unsaved else { continue };
        let (path, temporary) = (data_dir.join(FILE), data_dir.join(FILE).with_extension("new"));
        let save = move || std::fs::write(&temporary, bytes).and_then(|()| std::fs::rename(temporary, path));
        if let Err(error) = run_on_thread("baselines", save).await.flatten() {
            tracing::warn!(target: "stoa::machine::coverage", %error, "cannot save {FILE}");
        }
    }
}
