//! A node locks its code in memory.

use crate::PROGRAM;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_locks_its_code_in_memory_and_not_the_heaps_of_its_threads() -> anyhow::Result<()> {
    if stoa_env::os::IS_PORTABLE {
        return stoa_tests::unsupported("the portable build locks no code");
    }
    if !rustix::process::geteuid().is_root() {
        return stoa_tests::unsupported("only root may lock as much memory as a program has");
    }
    let mut cluster = stoa_tests::start("locked_code", PROGRAM, 1).await?;
    let maps = std::fs::read_to_string(format!("/proc/{}/smaps", cluster.process_id(1)?))?;
    let log = cluster.log(1)?;
    cluster.stop().await;
    if log.contains("cannot lock the binary in memory") {
        return stoa_tests::unsupported("this container lets root lock little memory");
    }
    // Each mapping starts with a line of addresses and ends with a line of flags.
    let (mut locked, mut lines) = (Vec::new(), maps.lines());
    while let Some(mapping) = lines.next() {
        let flags = lines.find(|line| line.starts_with("VmFlags:")).unwrap_or_default();
        locked.extend(flags.split(' ').any(|flag| flag == "lo").then_some(mapping));
    }
    let is_code = |mapping: &&str| mapping.contains(" r-xp ") && mapping.contains("stoa-under-test");
    anyhow::ensure!(locked.iter().any(is_code), "{locked:#?}");
    // A thread's malloc arena ends at a multiple of 64 MiB, with its unused part inaccessible. That tells it from the
    // guard of a signal stack, which is one page.
    let is_reserved = |mapping: &&str| mapping.contains("000000 ---p 00000000 00:00 ");
    anyhow::ensure!(!locked.iter().any(is_reserved), "{locked:#?}");
    anyhow::ensure!(locked.iter().all(|mapping| mapping.contains(" /")), "files alone: {locked:#?}");
    Ok(())
}
