//! Samples this process's traffic, CPU use and free disk space, for placement and capacity recommendations. It also
//! identifies the machine.

use std::path::PathBuf;
use std::sync::Weak;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use stoa_env::{Clock, RealClock, RealDisk};
use stoa_node::Node;
use stoa_protocol::health::Load;
use stoa_protocol::traffic::{DURATIONS_S, quantile};

use crate::blocking::run_on_thread;

const SAMPLE_EVERY: Duration = Duration::from_secs(5);

/// Part of the kernel's random boot ID, which all containers on a machine share.
fn machine_id() -> Option<u64> {
    let id = stoa_env::os::boot_id()?.replace('-', "");
    u64::from_str_radix(id.get(..16)?, 16).ok()
}

pub(super) async fn watch(node: Weak<Node<RealDisk>>, data_dir: PathBuf, threads: Option<u16>) {
    if let Some((node, id)) = node.upgrade().zip(machine_id()) {
        node.note_machine(id);
    }
    let mut previous = None;
    loop {
        let dir = data_dir.clone();
        let space = run_on_thread("disk space", move || rustix::fs::statvfs(dir).ok()).await.ok().flatten();
        // Some file systems report no size. Only root may use the reserved blocks.
        let disk_free_bytes = space.filter(|space| space.f_blocks > 0).map(|space| {
            let blocks = if rustix::process::geteuid().is_root() { space.f_bfree } else { space.f_bavail };
            blocks.saturating_mul(space.f_frsize)
        });
        let Some(node) = node.upgrade() else { return };
        let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let (now, (keys, latencies)) = (RealClock.boot(), node.metrics.read_totals());
        // This follows the CPU quota of a container, in whole cores.
        let cores = std::thread::available_parallelism().map_or(0, |cores| cores.get() as u64);
        // `threads` limits both the runtime and the read threads.
        let cores = threads.map_or(cores, |threads| cores.min(2 * u64::from(threads)));
        let mut load = Load { cpu_limit_millis: cores * 1_000, disk_free_bytes, ..Load::default() };
        if let Some((then, cpu_then, keys_then, before)) = previous.replace((now, cpu, keys, latencies.clone())) {
            let per_second = |count: u64| (count as f64 / now.since(then).as_secs_f64()) as u64;
            let before = before.into_iter().chain(std::iter::repeat(0));
            let recent: Vec<u64> = latencies.iter().zip(before).map(|(now, then)| now.saturating_sub(then)).collect();
            load.reads_per_s = per_second(recent.iter().sum());
            load.read_p99_us = quantile(&recent, &DURATIONS_S, 0.99).map_or(0, |seconds| (seconds * 1e6) as u64);
            load.keys_per_s = per_second(keys.saturating_sub(keys_then));
            load.cpu_millis = per_second(cpu.saturating_sub(cpu_then).as_millis() as u64);
        }
        node.note_load(load);
        drop(node);
        tokio::time::sleep(SAMPLE_EVERY).await;
    }
}
