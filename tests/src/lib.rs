//! Support for whole-deployment tests: real processes, real disks and chat data.

pub mod deployment;
pub mod exports;
pub mod faulty_s3;
pub mod load_tool;
pub mod powercut;
pub mod s3;
pub mod shared;
pub mod source;
pub mod storage_load;
