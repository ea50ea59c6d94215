#!/usr/bin/env bash
# foca 2.0.0: with `notify_down_members`, which `Config::new_lan` sets, a member that has refuted a suspicion in time is
# still notified that it is down when the suspicion timer expires. The sender continues to list it as alive. With an
# identity that cannot be renewed, such as the crate's own for socket addresses, one lost probe removes a healthy member
# from the cluster.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
mkdir "$work_dir/src"
cat > "$work_dir/Cargo.toml" <<'END'
[package]
name = "refuted"
edition = "2024"

[dependencies]
foca = { version = "=2.0.0", features = ["postcard-codec", "std"] }
rand = { version = "=0.10.3", default-features = false }
END
cat > "$work_dir/src/main.rs" <<'END'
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
    let (mut sent, mut states) = (0, Vec::new());
    for now in 0..20_000 {
        for me in 0..2 {
            let (foca, out, timers, inbox) = &mut members[me];
            inbox.drain(..).for_each(|datagram| foca.handle_data(&datagram, &mut *out).unwrap());
            timers.extract_if(.., |(at, _)| *at <= now).for_each(|(_, timer)| foca.handle_timer(timer, &mut *out).unwrap());
            timers.extend(std::iter::from_fn(|| out.to_schedule()).map(|(after, timer)| (now + after.as_millis(), timer)));
            if std::iter::from_fn(|| out.to_notify()).any(|event| event == OwnedNotification::Defunct) {
                states.dedup();
                return println!("member 0 sees member 1 as {states:?}; member {me} is notified that it is down");
            }
            while let Some((_, datagram)) = members[me].1.to_send() {
                sent += 1;
                // Drop only the first probe.
                if sent > 1 {
                    members[1 - me].3.push(datagram.to_vec());
                }
            }
            states.extend(members[0].0.iter_membership_state().map(Member::state));
        }
    }
    println!("both members keep running");
}
END
actual=$(cargo run --quiet --manifest-path "$work_dir/Cargo.toml")
recorded="member 0 sees member 1 as [Alive, Suspect, Alive]; member 1 is notified that it is down"
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
