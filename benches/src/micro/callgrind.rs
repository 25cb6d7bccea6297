//! Counts the instructions of one case, by running this binary under callgrind.
//!
//! 1. `micro once NAME` prepares the case, runs it once uncounted so that its buffers reach their final size, and
//!    prepares it again.
//! 2. It calls [`stoa_micro_counted`]. Callgrind counts only inside that function (`--toggle-collect`), which excludes
//!    startup and preparation.
//! 3. The total is read from the end of callgrind's output file.
//!
//! Each case runs in its own process with the same environment, so allocator state cannot carry over between cases.

use std::hint::black_box;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, bail, ensure};
use clap::Args;
use tempfile::TempDir;

use super::case::{Case, Work, named};

/// A pattern that matches the counted function under any symbol mangling.
const COUNTED: &str = "*stoa_micro_counted*";
/// The symlink to this binary in callgrind's working directory.
const PROGRAM: &str = "./stoa-bench";
/// Callgrind's output file in that directory.
const OUT: &str = "callgrind.out";
/// The only environment variables that are passed on, which valgrind needs. Others would shift the stack, and the code
/// path of a memory copy depends on alignment.
const ENVIRONMENT: [&str; 2] = ["PATH", "VALGRIND_LIB"];

/// The installed valgrind version, such as `valgrind-3.19.0`, or `None` if it is not installed.
pub fn valgrind_version() -> anyhow::Result<Option<String>> {
    match Command::new("valgrind").arg("--version").output() {
        Ok(output) if output.status.success() => Ok(Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())),
        Ok(output) => bail!("valgrind --version: {}", String::from_utf8_lossy(&output.stderr)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).context("starting valgrind"),
    }
}

/// A temporary directory in which this binary runs under callgrind.
pub struct Callgrind {
    dir: TempDir,
}

impl Callgrind {
    pub fn new() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir().context("making a directory for callgrind's files")?;
        let program = std::env::current_exe().context("finding this program")?;
        // Use the same short path wherever the binary was built, because the length of its arguments affects the memory
        // layout.
        std::os::unix::fs::symlink(program, dir.path().join(PROGRAM)).context("linking to this program")?;
        Ok(Self { dir })
    }

    /// Returns the total instructions of all counted operations of a case.
    pub fn count(&self, case: &Case) -> anyhow::Result<u64> {
        let kept = ENVIRONMENT.iter().filter_map(|name| std::env::var_os(name).map(|value| (name, value)));
        let output = Command::new("valgrind")
            .args(["--tool=callgrind", "--vgdb=no", "--read-inline-info=no"])
            .arg(format!("--toggle-collect={COUNTED}"))
            .arg(format!("--callgrind-out-file={OUT}"))
            .args([PROGRAM, "micro", "once", case.name])
            .env_clear()
            .envs(kept)
            .current_dir(self.dir.path())
            .output()
            .context("starting valgrind")?;
        let stderr = || String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.success(), "{} under callgrind: {}\n{}", case.name, output.status, stderr());
        let text = std::fs::read_to_string(self.dir.path().join(OUT));
        let text = text.with_context(|| format!("reading what callgrind wrote\n{}", stderr()))?;
        let total = total(&text).with_context(|| format!("what callgrind wrote of {}", case.name))?;
        ensure!(total > 0, "callgrind did not see the function {COUNTED} in {}: nothing was counted", case.name);
        Ok(total)
    }
}

/// Parses the total of the `Ir` (instructions executed) event from callgrind's output.
fn total(text: &str) -> anyhow::Result<u64> {
    let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let events = field("events").context("no line says which events were counted")?;
    let at = events.split_ascii_whitespace().position(|event| event == "Ir").context("Ir is not among the events")?;
    let totals = field("totals").context("no totals: callgrind was stopped before its end")?;
    let total = totals.split_ascii_whitespace().nth(at).context("fewer totals than events")?;
    total.parse().with_context(|| format!("a total of {total:?}"))
}

/// Run one microbenchmark for instruction counting.
#[derive(Debug, Args)]
pub struct Once {
    /// Benchmark name.
    name: String,
}

impl Once {
    /// Runs the case on a new thread, for which the C library creates a separate arena. Its allocations then do not
    /// depend on what argument parsing left in the heap. Whether a vector grows in place changes some counts by 3%.
    pub fn run(&self) -> anyhow::Result<()> {
        let case = named(&self.name).with_context(|| format!("there is no part {:?}", self.name))?;
        let count = case.counted.with_context(|| format!("{} is timed, not counted", self.name))?;
        let case = move || {
            let mut work = (case.make)(Path::new("."));
            work.prepare(count);
            work.run(count);
            work.prepare(count);
            stoa_micro_counted(&mut *work, count);
        };
        std::thread::spawn(case).join().map_err(|_| anyhow::anyhow!("{} panicked", self.name))
    }
}

/// The function whose instructions callgrind counts.
#[inline(never)]
fn stoa_micro_counted(work: &mut dyn Work, count: u64) {
    work.run(count);
    // Prevents a tail call, which would leave this function before the work is done.
    black_box(work);
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# callgrind format\nversion: 1\ncreator: callgrind-3.19.0\npid: 4711\ncmd:  stoa-bench\npart: 1\n\n\n\
        desc: I1 cache: \ndesc: Trigger: Program termination\n\npositions: line\nevents: Ir\nsummary: 1234567\n\n\n\
        ob=(1) /stoa-bench\nfl=(1) x.rs\nfn=(1) stoa_micro_counted\n10 5\ncfn=(2) y\ncalls=1 20\n11 1234562\n\n\
        totals: 1234567\n";

    #[test]
    fn the_total_is_read_from_the_last_line() {
        assert_eq!(total(FILE).unwrap(), 1_234_567);
    }

    #[test]
    fn instructions_are_found_among_other_events() {
        let text = FILE.replace("events: Ir", "events: Bc Ir Dr").replace("totals: 1234567", "totals: 7 8 9");
        assert_eq!(total(&text).unwrap(), 8);
    }

    #[test]
    fn a_file_that_ends_early_or_counts_something_else_is_refused() {
        let cut = FILE.split("totals").next().unwrap();
        assert!(total(cut).unwrap_err().to_string().contains("before its end"));
        assert!(total(&FILE.replace("events: Ir", "events: Dr")).is_err());
        assert!(total(&FILE.replace("totals: 1234567", "totals:")).is_err());
        assert!(total(&FILE.replace("totals: 1234567", "totals: many")).is_err());
        assert!(total("").is_err());
    }
}
