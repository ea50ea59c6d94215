#!/usr/bin/env bash
# turmoil 0.7.2 with tokio 1.54.1: a seed does not reproduce a run if several tasks wait on one `tokio::sync::watch`,
# which wakes them in random order. The seed is passed to tokio only if everything is compiled with `--cfg
# tokio_unstable`, and there is no warning otherwise.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
mkdir "$work_dir/src"
cat > "$work_dir/Cargo.toml" <<'END'
[package]
name = "histories"
edition = "2024"

[dependencies]
tokio = { version = "=1.54.1", features = ["full"] }
turmoil = "=0.7.2"
END
cat > "$work_dir/src/main.rs" <<'END'
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

/// Returns the order in which eight tasks observe a change.
fn history() -> Vec<u32> {
    let observed = Arc::new(Mutex::new(Vec::new()));
    let mut sim = turmoil::Builder::new().rng_seed(7).build();
    let log = observed.clone();
    sim.client("client", async move {
        let (sender, listener) = tokio::sync::watch::channel(());
        let tasks = (0..8).map(|task| {
            let (mut listener, log) = (listener.clone(), log.clone());
            tokio::spawn(async move {
                listener.changed().await.unwrap();
                log.lock().unwrap().push(task);
            })
        });
        let tasks: Vec<_> = tasks.collect();
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        sender.send(()).unwrap();
        for task in tasks {
            task.await.unwrap();
        }
        Ok(())
    });
    sim.run().unwrap();
    observed.lock().unwrap().clone()
}

fn main() {
    let histories: BTreeSet<_> = (0..20).map(|_| history()).collect();
    println!("{}", if histories.len() == 1 { "one history" } else { "several histories" });
}
END
plain=$(cargo run --quiet --manifest-path "$work_dir/Cargo.toml")
unstable=$(RUSTFLAGS="--cfg tokio_unstable" cargo run --quiet --manifest-path "$work_dir/Cargo.toml")
actual="$plain; with tokio_unstable $unstable"
recorded="several histories; with tokio_unstable one history"
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
