//! The program `overlay`, process by process, on a small generated data set: what it prints where, how it ends, and
//! what it does when processes die, stop, or find other files than they expect.

mod adding;
mod answers;
mod appends;
mod caches;
mod crowded;
mod demo;
mod doctor;
mod faults;
mod first_run;
mod front_ends;
mod kills;
mod leader_killed;
mod left_out;
mod lessons;
mod lifecycle;
mod load;
mod logs;
#[cfg(target_os = "linux")]
mod many_partitions;
mod one_host;
mod refusals;
mod unconfigured;
mod unread;
mod versions;
mod writes;
