//! Encodes which seconds of an hour have a reading. Its size is bounded whatever the rate of the readings.
//!
//! The encoding lists the gaps between the seconds, starting from the second before a *base* that is stored elsewhere. A
//! gap from 1 to 255 is one byte. A zero is followed by a gap and its number of repetitions, each in two little-endian
//! bytes. No bytes at all stand for the base alone.

/// The most seconds in a set, and the longest gap.
const SECONDS_MAX: usize = 3600;

/// The bytes of a repeated or long gap.
const RUN_BYTES: usize = 5;

/// Appends the encoding of ascending Unix `seconds`, which may repeat. They must be within the hour from `base`, and there
/// must be at least one.
pub fn encode(base: i64, seconds: &[i64], bytes: &mut Vec<u8>) {
    if seconds.last() == Some(&base) {
        return;
    }
    let mut previous = base.wrapping_sub(1);
    let mut run_gap = 0;
    let mut repetitions = 0;
    for &second in seconds {
        let gap = second.wrapping_sub(previous) as u16;
        previous = second;
        if gap == run_gap {
            repetitions += 1;
        } else if gap > 0 {
            encode_run(run_gap, repetitions, bytes);
            run_gap = gap;
            repetitions = 1;
        }
    }
    encode_run(run_gap, repetitions, bytes);
}

#[inline]
fn encode_run(gap: u16, repetitions: u16, bytes: &mut Vec<u8>) {
    match u8::try_from(gap) {
        Ok(gap) if usize::from(repetitions) <= RUN_BYTES => (0..repetitions).for_each(|_| bytes.push(gap)),
        _ => {
            bytes.push(0);
            bytes.extend(gap.to_le_bytes());
            bytes.extend(repetitions.to_le_bytes());
        }
    }
}

/// Replaces `gaps` with those between the seconds of a set, and returns its first second. Malformed bytes yield a wrong
/// set of bounded size.
#[inline]
pub fn decode(base: i64, bytes: &[u8], gaps: &mut Vec<i16>) -> i64 {
    gaps.clear();
    let (first_gap, mut rest) = match bytes {
        [] => return base,
        [0, low, high, ..] => (u16::from_le_bytes([*low, *high]), bytes),
        [first, rest @ ..] => (u16::from(*first), rest),
    };
    // The first gap is not between two seconds of the set.
    let mut skipped = usize::from(bytes[0] == 0);
    while let Some(plain) = find_run(rest) {
        gaps.extend(rest[..plain].iter().map(|gap| i16::from(*gap)));
        let Some((run, after)) = rest[plain..].split_first_chunk::<RUN_BYTES>() else { return base };
        let repetitions = usize::from(u16::from_le_bytes([run[3], run[4]])).saturating_sub(skipped);
        gaps.resize(SECONDS_MAX.min(gaps.len() + repetitions), i16::from_le_bytes([run[1], run[2]]).max(1));
        skipped = 0;
        rest = after;
    }
    gaps.extend(rest.iter().map(|gap| i16::from(*gap)));
    base.saturating_add(i64::from(first_gap) - 1)
}

#[inline]
fn find_run(bytes: &[u8]) -> Option<usize> {
    // Most sets have no run, and `contains` tests a word at a time.
    if bytes.contains(&0) { bytes.iter().position(|byte| *byte == 0) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_round_trip_in_few_bytes() {
        for (mut seconds, length) in [
            (vec![0, 0], 0),
            (vec![7], 1),
            (vec![0, 0, 255, 255, 511], 7),
            (vec![299, 599, 600], 6),
            (Vec::from_iter((0..3600).step_by(120)), 6),
            (Vec::from_iter((0..36_000).map(|tenth| tenth / 10)), 5),
        ] {
            let mut bytes = Vec::new();
            encode(0, &seconds, &mut bytes);
            let mut gaps = Vec::new();
            let mut decoded = vec![decode(0, &bytes, &mut gaps)];
            for gap in gaps {
                decoded.push(decoded[decoded.len() - 1] + i64::from(gap));
            }
            seconds.dedup();
            assert_eq!((decoded, bytes.len()), (seconds, length));
        }
    }

    #[test]
    fn malformed_runs_are_bounded() {
        let mut gaps = Vec::new();
        decode(0, &[0, 1, 0, 255, 255, 0, 1, 0, 255, 255, 0, 1], &mut gaps);
        assert_eq!(gaps.len(), SECONDS_MAX);
    }
}
