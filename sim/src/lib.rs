//! A deterministic simulator of a whole Stoa cluster. It runs the production node, Raft, store and client code in one
//! thread, on simulated time, network, disks and clocks, and one seed determines the entire run. Production code must
//! not know of it: none depends on this crate or tests whether it is being simulated.
//!
//! Start reading at [`run`]. docs/internals/simulation.md explains how to run seeds, replay them and read a trace.
//!
//! Each module imports only those listed before it:
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`rng`] | Seeded random streams |
//! | [`plan`] | The parameters and kinds of fault that a seed selects |
//! | [`environment`] | Simulated clocks, disks and network, and the trace |
//! | [`model`] | What clients have written and read |
//! | [`storage`] | Independent readers of logs and snapshots |
//! | [`checkers`] | The invariants |
//! | [`cluster`] | Machines that run nodes, and the observer that feeds the checkers |
//! | [`faults`] | Fault injection |
//! | [`workload`] | Simulated clients and operators |
//! | [`run`] | The phases of a random run |
//! | [`scenarios`], [`federation`] | Scripted runs, and runs with two clusters |
//! | [`bugs`] | Injected bugs, which test the checkers |

pub mod bugs;
pub mod checkers;
pub mod cluster;
pub mod environment;
pub mod faults;
pub mod federation;
pub mod model;
pub mod plan;
pub mod rng;
pub mod run;
pub mod scenarios;
pub mod storage;
pub mod workload;
