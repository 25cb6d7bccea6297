//! Faults of nodes, disks, clocks and the network. `reporting` has the checks that several of them share.

mod bad_peers;
mod crash_loop;
mod full_disk;
mod full_memory;
mod hanging_disk;
mod leader_killed;
mod paused_leader;
mod power_off;
pub mod reporting;
mod torn_tails;
mod two_of_three_killed;
mod wrong_clocks;

mod slow {
    mod cut_zones;
    mod damaged_files;
}
