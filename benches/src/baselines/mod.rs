//! The systems that Stoa is compared with, in the same run and on the same cores. This module does not use a Stoa
//! cluster.
//!
//! Start at [`redis`], which has the servers and their client; [`reads`] and [`writes`] are its workloads. [`echo`]
//! measures the limit of the transport.

pub mod echo;
pub mod memcached;
pub mod reads;
pub mod redis;
pub mod resp;
pub mod writes;
