//! Runs the `overlay` binary as real processes on a small generated dataset. The tests check its output and exit codes,
//! and its behavior when processes die or pause, or when files are missing or corrupt.

mod appends;
mod caches;
mod concurrent_add;
mod demo;
mod doctor;
mod fault_commands;
mod faults;
mod figures;
mod first_run;
mod frontends;
mod full_disk;
mod history;
mod import;
mod kills;
mod leader_killed;
mod lifecycle;
mod load;
mod logs;
mod majority;
mod many_partitions;
mod one_host;
mod output;
mod presets;
mod rejections;
mod releases;
mod resource_limits;
mod shell;
mod statement_sizes;
mod unassigned_days;
mod unconfigured;
mod unread_results;
mod versions;
mod writes;
