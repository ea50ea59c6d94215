#!/usr/bin/env bash
# foca 2.0.0: two members that renew their identities simultaneously, as the sides of a healed split do through
# `Identity::renew`, stop communicating permanently, even on a lossless network. Each drops the messages addressed to
# its old identity, and neither probes again until it has accepted a message. Each continues to list the other as alive.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
mkdir "$work_dir/src"
cat > "$work_dir/Cargo.toml" <<'END'
[package]
name = "renewed"
edition = "2024"

[dependencies]
foca = { version = "=2.0.0", features = ["postcard-codec", "std"] }
rand = { version = "=0.10.3", default-features = false }
serde = { version = "=1.0.229", features = ["derive"] }
END
cat > "$work_dir/src/main.rs" <<'END'
use foca::{AccumulatingRuntime, Config, Foca, Identity, Member, PostcardCodec};
use rand::{SeedableRng, rngs::SmallRng};

/// A member's address and incarnation.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct Id(usize, u32);

impl Identity for Id {
    type Addr = usize;
    fn renew(&self) -> Option<Id> { Some(Id(self.0, self.1 + 1)) }
    fn addr(&self) -> usize { self.0 }
    fn win_addr_conflict(&self, other: &Id) -> bool { self.1 > other.1 }
}

/// Simulates ten minutes after `renewing` of the two members have renewed their identities.
fn after(renewing: usize) -> String {
    let mut members = [0, 1].map(|me| {
        let mut foca = Foca::new(Id(me, 0), Config::new_lan(2.try_into().unwrap()), SmallRng::seed_from_u64(1), PostcardCodec);
        let mut out = AccumulatingRuntime::new();
        foca.apply_many([Member::alive(Id(1 - me, 0))].into_iter(), false, &mut out).unwrap();
        if me < renewing {
            foca.change_identity(Id(me, 1), &mut out).unwrap();
        }
        (foca, out, Vec::new())
    });
    let mut last = 0;
    for (now, me) in (0..600_000).step_by(10).flat_map(|now| [(now, 0), (now, 1)]) {
        let (foca, out, timers) = &mut members[me];
        timers.extend(std::iter::from_fn(|| out.to_schedule()).map(|(after, timer)| (now + after.as_millis(), timer)));
        timers.extract_if(.., |(at, _)| *at <= now).for_each(|(_, timer)| foca.handle_timer(timer, &mut *out).unwrap());
        while let Some((to, datagram)) = members[me].1.to_send() {
            let (foca, out, _) = &mut members[to.0];
            foca.handle_data(&datagram, out).unwrap();
            last = now;
        }
    }
    format!("{renewing} renewed: last datagram in minute {}, alive {:?}", last / 60_000, members.map(|member| member.0.num_members()))
}

fn main() {
    println!("{}; {}", after(1), after(2));
}
END
actual=$(cargo run --quiet --manifest-path "$work_dir/Cargo.toml")
recorded="1 renewed: last datagram in minute 9, alive [1, 1]; 2 renewed: last datagram in minute 0, alive [1, 1]"
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
