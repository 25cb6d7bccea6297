//! The reference model of the base workload: which values clients write, and what they have been told. It has no
//! access to nodes or disks. Start reading at [`history`].

pub mod by_row;
pub mod history;
pub mod rows;
