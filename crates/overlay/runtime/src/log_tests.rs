use super::*;

fn line(number: usize) -> String {
    format!("line {number} {}", "x".repeat(number * 7 % 40))
}

/// Writes one line in a single call, as the logger does.
fn write(log: &mut LogWriter, number: usize) {
    log.write_all(format!("{}\n", line(number)).as_bytes()).unwrap();
}

fn read_all(reader: &mut LogReader) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        match reader.next_lines().unwrap() {
            more if more.is_empty() => return lines,
            more => lines.extend(more),
        }
    }
}

#[test]
fn finds_last_lines_across_files() {
    for line_count in [0, 1, 2, 10, 100] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("A.log");
        let mut log = LogWriter::new(&path, 300);
        for number in 0..line_count {
            write(&mut log, number);
        }
        let retained: Vec<String> = (0..=ROTATED_FILES_MAX)
            .rev()
            .flat_map(|age| fs::read_to_string(rotated_path(&path, age)))
            .flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>())
            .collect();
        assert!(line_count < 100 || retained.len() < line_count, "the oldest files were deleted");
        for count in [0, 1, 2, 3, 7, 15, 1000] {
            let mut reader = LogReader::open(&path, count).unwrap();
            let expected = &retained[retained.len().saturating_sub(count as usize)..];
            assert_eq!(read_all(&mut reader), expected, "the last {count} of {line_count}");
        }
    }
    assert!(LogReader::open(Path::new("none/A.log"), 1).is_err());
}

#[test]
fn reader_follows_rotations() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("A.log");
        let mut log = LogWriter::new(&path, 400);
        write(&mut log, 0);
        let mut reader = LogReader::open(&path, 0).unwrap();
        let mut line_count = 1;
        let mut lines_read = Vec::new();
        while line_count < 200 {
            // Only a few rotations happen between reads, so that no file is deleted unread.
            for _ in 0..random.usize(0..20) {
                write(&mut log, line_count);
                line_count += 1;
            }
            lines_read.extend(reader.next_lines().unwrap());
        }
        lines_read.extend(read_all(&mut reader));
        let expected: Vec<String> = (1..line_count).map(line).collect();
        assert_eq!(lines_read, expected, "seed {seed}");
    }
}

#[test]
fn reports_lines_lost_to_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("A.log");
    let mut log = LogWriter::new(&path, 400);
    write(&mut log, 0);
    let mut reader = LogReader::open(&path, 1).unwrap();
    assert_eq!(read_all(&mut reader), [line(0)]);
    for number in 1..200 {
        write(&mut log, number);
    }
    let lines_read = read_all(&mut reader);
    let gap = lines_read.iter().position(|line| line.contains("lines are missing here")).expect("the gap is reported");
    let lines = |numbers: std::ops::Range<usize>| numbers.map(line).collect::<Vec<_>>();
    assert_eq!(lines_read[..gap], lines(1..gap + 1), "the open file is read to its end");
    assert_eq!(
        lines_read[gap + 1..],
        lines(200 - (lines_read.len() - gap - 1)..200),
        "reading continues with the oldest remaining file"
    );
    assert!(gap > 5 && lines_read.len() > gap + 20 && lines_read.len() < 150, "{gap} {}", lines_read.len());
}

#[test]
fn truncates_long_lines_and_replaces_invalid_utf8() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("A.log");
    let long = vec![b'y'; 3 * LINE_BYTES_MAX];
    fs::write(&path, [&b"one\r\n"[..], &long, b"\n\xff\xfe two\nbegun"].concat()).unwrap();
    let mut reader = LogReader::open(&path, 10).unwrap();
    let lines_read = read_all(&mut reader);
    assert_eq!((lines_read[0].as_str(), lines_read[2].as_str(), lines_read.len()), ("one", "\u{fffd}\u{fffd} two", 3));
    assert_eq!(lines_read[1].len(), LINE_BYTES_MAX + " …".len());
    assert_eq!(reader.take_partial_line().as_deref(), Some("begun"));
    fs::write(&path, "anew\n").unwrap();
    assert_eq!(read_all(&mut reader), ["anew"], "a file that was truncated in place is read from its start");
}

#[test]
fn limits_search_in_large_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("A.log");
    let text: String = (0..).map(|number| format!("{number:0>1000}\n")).take(6000).collect();
    fs::write(&path, text).unwrap();
    let lines_read = read_all(&mut LogReader::open(&path, LINES_MAX).unwrap());
    assert!((4000..4200).contains(&lines_read.len()), "{}", lines_read.len());
    assert!(lines_read.iter().all(|line| line.len() == 1000), "no partial line is returned");
}

#[test]
fn retains_a_bounded_number_of_files_although_some_are_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("A.log");
    let mut log = LogWriter::new(&path, 1);
    (0..3).for_each(|number| write(&mut log, number));
    fs::remove_file(rotated_path(&path, 1)).unwrap();
    (3..10).for_each(|number| write(&mut log, number));
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1 + ROTATED_FILES_MAX);
    assert_eq!(read_all(&mut LogReader::open(&path, 10).unwrap()), [6, 7, 8, 9].map(line));
}

#[test]
fn truncates_a_full_log_that_cannot_be_rotated() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("A.log");
    fs::create_dir(rotated_path(&path, ROTATED_FILES_MAX)).unwrap();
    let mut log = LogWriter::new(&path, 1);
    (0..2).for_each(|number| write(&mut log, number));
    assert_eq!(read_all(&mut LogReader::open(&path, 10).unwrap()), [line(1)]);
}
