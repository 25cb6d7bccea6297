//! A simulated cluster: machines that run the production node, and the observer that feeds the checkers. It provides
//! the operations that faults and workloads use, but does not know their schedules. Start reading at [`world`].

mod agent;
pub mod machine;
pub mod observer;
pub mod operator_state;
pub mod placement;
pub(crate) mod repair;
pub mod world;
