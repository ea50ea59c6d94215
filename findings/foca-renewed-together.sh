#!/usr/bin/env bash
# foca 2.0.0: two members that take a new identity at the same moment, as the sides of a healed split do by `Identity::renew`, fall
# silent for ever on a network that loses nothing. Each drops what the other sends to its old identity, and neither probes again before
# it has taken a message. Both go on listing the other as alive.
#
# Exits with 0 while it is so, with 1 once it has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
mkdir "$place/src"
cat > "$place/Cargo.toml" <<'END'
[package]
name = "renewed"
edition = "2024"

[dependencies]
foca = { version = "=2.0.0", features = ["postcard-codec", "std"] }
rand = { version = "=0.10.3", default-features = false }
serde = { version = "=1.0.229", features = ["derive"] }
END
cat > "$place/src/main.rs" <<'END'
use foca::{AccumulatingRuntime, Config, Foca, Identity, Member, PostcardCodec};
use rand::{SeedableRng, rngs::SmallRng};

/// Who, and in which life.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
struct Id(usize, u32);

impl Identity for Id {
    type Addr = usize;
    fn renew(&self) -> Option<Id> { Some(Id(self.0, self.1 + 1)) }
    fn addr(&self) -> usize { self.0 }
    fn win_addr_conflict(&self, other: &Id) -> bool { self.1 > other.1 }
}

/// Ten minutes after so many of two members have renewed.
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
found=$(cargo run --quiet --manifest-path "$place/Cargo.toml")
seen="1 renewed: last datagram in minute 9, alive [1, 1]; 2 renewed: last datagram in minute 0, alive [1, 1]"
printf 'found: %s\nseen:  %s\n' "$found" "$seen"
[ "$found" = "$seen" ]
