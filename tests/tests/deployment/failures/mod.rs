//! Crashes, broken disks and bad input.

pub(crate) mod bad_disks;
mod clocks_and_partitions;
mod copies;
pub(crate) mod crashes;
mod damage;
pub(crate) mod disk_space;
pub(crate) mod failpoints;
pub(crate) mod faults;
pub(crate) mod greedy;
mod logs_and_tasks;
pub(crate) mod old_disks;
pub(crate) mod panics;
mod started_twice;
mod wrong_time;
