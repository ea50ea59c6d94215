//! The program `overlay`, process by process, on a small generated data set: what it prints where, how it ends, and
//! what it does when processes die, stop, or find other files than they expect.

mod appends;
mod caches;
mod concurrent_add;
mod demo;
mod doctor;
mod faults;
mod first_run;
mod frontends;
mod kills;
mod leader_killed;
mod lessons;
mod lifecycle;
mod load;
mod logs;
#[cfg(target_os = "linux")]
mod many_partitions;
mod one_host;
mod output;
mod rejections;
mod resource_limits;
mod unassigned_days;
mod unconfigured;
mod unread_results;
mod versions;
mod writes;
