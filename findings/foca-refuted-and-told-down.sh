#!/usr/bin/env bash
# foca 2.0.0: with `notify_down_members`, as in `Config::new_lan`, a member that has refuted a suspicion in time is told that it is down
# all the same, when the suspicion would have run out. Who tells it so still has it for alive. With an identity that does not renew
# itself, such as the crate's own for socket addresses, one lost probe ends a healthy member's part in the cluster.
#
# Exits with 0 while it is so, with 1 once it has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
mkdir "$place/src"
cat > "$place/Cargo.toml" <<'END'
[package]
name = "refuted"
edition = "2024"

[dependencies]
foca = { version = "=2.0.0", features = ["postcard-codec", "std"] }
rand = { version = "=0.10.3", default-features = false }
END
cat > "$place/src/main.rs" <<'END'
use std::net::SocketAddr;

use foca::{AccumulatingRuntime, Config, Foca, Member, OwnedNotification, PostcardCodec};
use rand::{SeedableRng, rngs::SmallRng};

fn main() {
    let ids = [0, 1].map(|port| SocketAddr::from(([192, 0, 2, 1], port)));
    let mut members = ids.map(|id| {
        let mut foca = Foca::new(id, Config::new_lan(2.try_into().unwrap()), SmallRng::seed_from_u64(1), PostcardCodec);
        let mut out = AccumulatingRuntime::new();
        foca.apply_many(ids.map(Member::alive).into_iter(), false, &mut out).unwrap();
        (foca, out, Vec::new(), Vec::<Vec<u8>>::new())
    });
    let (mut sent, mut seen_as) = (0, Vec::new());
    for now in 0..20_000 {
        for me in 0..2 {
            let (foca, out, timers, inbox) = &mut members[me];
            inbox.drain(..).for_each(|datagram| foca.handle_data(&datagram, &mut *out).unwrap());
            timers.extract_if(.., |(at, _)| *at <= now).for_each(|(_, timer)| foca.handle_timer(timer, &mut *out).unwrap());
            timers.extend(std::iter::from_fn(|| out.to_schedule()).map(|(after, timer)| (now + after.as_millis(), timer)));
            if std::iter::from_fn(|| out.to_notify()).any(|told| told == OwnedNotification::Defunct) {
                seen_as.dedup();
                return println!("member 0 sees member 1 as {seen_as:?}; member {me} is told that it is down");
            }
            while let Some((_, datagram)) = members[me].1.to_send() {
                sent += 1;
                // Only the very first probe gets lost.
                if sent > 1 {
                    members[1 - me].3.push(datagram.to_vec());
                }
            }
            seen_as.extend(members[0].0.iter_membership_state().map(Member::state));
        }
    }
    println!("both go on");
}
END
found=$(cargo run --quiet --manifest-path "$place/Cargo.toml")
seen="member 0 sees member 1 as [Alive, Suspect, Alive]; member 1 is told that it is down"
printf 'found: %s\nseen:  %s\n' "$found" "$seen"
[ "$found" = "$seen" ]
