//! Describes the machine for reports, and pins processes to its cores.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::os;
pub use super::os::has_sys_nice;

/// The cores that a process may run on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// The first core, which is for the servers under test.
    First,
    /// The second core, which the load generator shares with servers that receive no requests.
    Second,
    /// All cores, such as while rows are loaded.
    All,
}

/// The cores that are available for the servers and the load generator.
#[derive(Debug, Clone)]
pub struct Cores {
    all: Vec<usize>,
}

impl Cores {
    /// The cores that this process may use.
    pub fn of_this_process() -> anyhow::Result<Self> {
        Ok(Self { all: os::allowed_cores()? })
    }

    /// Pins this thread to the first core. Processes and threads that it starts afterward inherit that. Does nothing on
    /// a single-core machine.
    pub fn pin_to_server_core(&self) -> anyhow::Result<()> {
        self.pin_to(&self.all[..1])
    }

    /// Pins this thread to the second core.
    pub fn pin_to_load_core(&self) -> anyhow::Result<()> {
        self.pin_to(self.all.get(1..2).unwrap_or(&[]))
    }

    /// Starts a server on the first core, and then returns this thread to the second.
    pub async fn start_server<S>(&self, start: impl Future<Output = anyhow::Result<S>>) -> anyhow::Result<S> {
        self.pin_to_server_core()?;
        let server = start.await;
        self.pin_to_load_core()?;
        server
    }

    fn pin_to(&self, cores: &[usize]) -> anyhow::Result<()> {
        if self.has_two_cores() {
            os::pin(0, cores)?;
        }
        Ok(())
    }

    /// Sets the affinity of all threads of a process.
    pub fn place(&self, process: u32, to: Place) -> anyhow::Result<()> {
        let cores = match to {
            Place::First => &self.all[..1],
            Place::Second => self.all.get(1..2).unwrap_or(&self.all),
            Place::All => &self.all[..],
        };
        for thread in std::fs::read_dir(format!("/proc/{process}/task"))? {
            let id = thread?.file_name().to_string_lossy().parse()?;
            // The thread may have exited since it was listed.
            let _ended = os::pin(id, cores);
        }
        Ok(())
    }

    /// Whether the servers and the load generator can each have their own core.
    pub fn has_two_cores(&self) -> bool {
        self.all.len() >= 2
    }
}

/// Describes the machine, kernel and commit, for the header of a report.
pub fn describe(cores: &Cores) -> Value {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    json!({
        "cores": cores.all.len(),
        "pinned_apart": cores.has_two_cores(),
        "cpu": model.map_or("unknown", |(_, name)| name),
        "sys_nice": has_sys_nice(std::process::id()),
        "kernel": kernel.trim(),
        "memory_gib": memory_gib(),
        "temporary_files": if temporary_files_are_in_memory() { "in memory" } else { "on a device" },
        "redis": redis_version().unwrap_or_else(|| "none".to_owned()),
        "commit": commit().unwrap_or_else(|| "unknown".to_owned()),
    })
}

/// The version of the `redis-server` on the `PATH`, if there is one.
fn redis_version() -> Option<String> {
    let out = Command::new("redis-server").arg("--version").output().ok()?;
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    text.split_ascii_whitespace().find_map(|word| word.strip_prefix("v=")).map(str::to_owned)
}

fn memory_gib() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.split_ascii_whitespace().next());
    total.and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) >> 20
}

/// Whether the temporary directory, where clusters and Redis keep their data, is a tmpfs. Fsync costs nothing there.
pub fn temporary_files_are_in_memory() -> bool {
    os::is_in_memory(&std::env::temp_dir())
}

/// The current commit of the checkout that this binary was built from, with a `+` if it has uncommitted changes.
fn commit() -> Option<String> {
    let git = |args: &[&str]| {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"));
        let out = Command::new("git").arg("-C").arg(dir).args(args).output().ok()?;
        out.status.success().then(|| String::from_utf8_lossy(&out.stdout).trim().to_owned())
    };
    let commit = git(&["rev-parse", "--short", "HEAD"])?;
    let changed = git(&["status", "--porcelain", "--untracked-files=no"]).is_none_or(|changes| !changes.is_empty());
    Some(if changed { commit + "+" } else { commit })
}

/// Today's date in UTC, such as `2026-11-27`.
pub fn today() -> String {
    let seconds = stoa_env::Clock::wall(&stoa_env::RealClock).0 / 1_000_000;
    let day = time::OffsetDateTime::from_unix_timestamp(seconds).map(time::OffsetDateTime::date);
    day.map_or_else(|_| "unknown".to_owned(), |day| day.to_string())
}
