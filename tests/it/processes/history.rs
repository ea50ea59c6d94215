//! Tests `overlay table history`, `undo` and `purge`, and the backups of single tables, with a real process.

use std::fs;
use std::path::Path;

use super::import::{import, rows, run, write};
use crate::support::program::{TestSandbox, eventually};

fn count_parquet_files(path: &Path) -> usize {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| count_parquet_files(&entry.unwrap().path())).sum(),
        Err(_) => usize::from(path.extension().is_some_and(|extension| extension == "parquet")),
    }
}

fn contains_text(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| contains_text(&entry.unwrap().path(), text)),
        Err(_) => path.is_file() && String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).contains(text),
    }
}

/// Returns the history without its times.
fn history(sandbox: &TestSandbox) -> Vec<String> {
    let without_time = |line: &str| {
        let mut cells: Vec<&str> = line.split(',').collect();
        cells.remove(1);
        cells.join(",")
    };
    run(sandbox, "table history t --format csv", 0, &[]).lines().map(without_time).collect()
}

#[test]
#[ignore = "long"]
fn mistakes_are_undone_restored_and_erased() {
    const ROWS: &str = "SELECT sensor || pm FROM t ORDER BY 1";
    let sandbox = TestSandbox::with_config("embedded.json", |config| {
        config.as_object_mut().unwrap().remove("dataset");
    });
    let _up = sandbox.up(&[]);
    for (name, lines) in [("1", "a,1"), ("2", "a,2\n2024-01-01 00:00,b,2"), ("3", "b,3")] {
        write(&sandbox, &format!("{name}.csv"), &format!("time,sensor,pm\n2024-01-01 00:00,{lines}\n"));
    }
    import(&sandbox, "1.csv --table t --key sensor", 0, [1, 0, 0]);
    run(&sandbox, "backup copy", 0, &[]);
    import(&sandbox, "2.csv --table t", 0, [1, 1, 0]);
    import(&sandbox, "3.csv --table t", 0, [0, 1, 0]);
    run(&sandbox, "table undo t 2", 1, &["1 row that it touched was changed again later, such as (sensor = b, time ="]);
    run(&sandbox, "table undo t 9", 2, &["no change with version 9"]);
    let output = run(&sandbox, "table undo t", 0, &[]);
    assert_eq!(output, "undid version 3 (import) of t: 0 inserted, 1 updated, 0 deleted; version 4 has 2 rows\n");
    run(&sandbox, "table undo t 2", 0, &[]);
    run(&sandbox, "table undo t 2", 1, &["version 5 has already undone it"]);
    assert_eq!(rows(&sandbox, ROWS), "a1");
    import(&sandbox, "2.csv --table t", 0, [1, 1, 0]);

    run(&sandbox, "table retain t 1d", 0, &[]);
    run(&sandbox, "table undo t", 1, &["would expire again"]);
    for command in ["retain t off", "undo t", "tag t raw", "remove t", "undo t"] {
        run(&sandbox, &format!("table {command}"), 0, &[]);
    }
    assert!(run(&sandbox, "table show t", 0, &[]).contains("tags: raw"));
    let expected = [
        "version,user,change,inserted,updated,deleted,rows,before,undone_by",
        "10,(operator),undo 9,2,0,0,2,,",
        "9,(operator),drop,0,0,2,,8,10",
        "8,(operator),undo 7,2,0,0,2,7,",
        "7,(operator),retention,0,0,2,0,6,8",
        "6,(operator),import,1,1,0,2,5,",
        "5,(operator),undo 2,0,1,1,1,4,",
    ];
    assert_eq!(history(&sandbox)[..7], expected);
    let listing = run(&sandbox, "table history t --format csv", 0, &[]);
    let time = listing.lines().find(|line| line.starts_with("3,")).unwrap().split(',').nth(1).unwrap();
    let join = format!("SELECT o.pm || '>' || n.pm FROM t AS OF TIMESTAMP '{time}' o JOIN \"t@10\" n USING (sensor)");
    assert_eq!(rows(&sandbox, &format!("{join} ORDER BY 1")), "2>2 3>2");

    run(&sandbox, "restore copy --table t", 1, &["already exists", "--as"]);
    run(&sandbox, "restore copy --table u", 2, &["its tables are: t"]);
    run(&sandbox, "restore copy --table t --as old", 0, &[]);
    assert_eq!([rows(&sandbox, "SELECT pm FROM old"), rows(&sandbox, ROWS)], ["1", "a2 b2"]);

    // A partition is also an upload until the node has verified its replica, which it does once a second.
    let uploads = sandbox.config().state_dir.join("nodes/A/uploads");
    eventually("the uploads are deleted", || (count_parquet_files(&uploads) == 0).then_some(()));
    // Equal rows share a file, and the versions have three different sets of rows.
    assert_eq!(count_parquet_files(&sandbox.config().state_dir), 3);
    for command in ["remove old", "purge old", "purge t"] {
        run(&sandbox, &format!("table {command}"), 0, &[]);
    }
    // The file that the backup has read is held for another minute.
    assert!(count_parquet_files(&sandbox.config().state_dir) <= 2);
    run(&sandbox, "table history t", 0, &["the history was purged"]);
    run(&sandbox, "table undo old", 2, &["does not exist"]);
    sandbox.run_expecting(&["sql", &join], 2, &["its history begins at"]);
    for (keep, files) in [(2, 2), (1, 1)] {
        run(&sandbox, &format!("backup copy --keep {keep}"), 0, &[]);
        assert_eq!(count_parquet_files(&sandbox.path("copy")), files);
    }
    run(&sandbox, "restore copy --snapshot 2 --dry-run", 2, &["no snapshot 2"]);
    run(&sandbox, "restore copy --dry-run", 0, &[]);
}

#[test]
fn purged_values_are_nowhere_in_the_state_directory() {
    let sandbox = TestSandbox::with_config("embedded.json", |config| {
        config.as_object_mut().unwrap().remove("dataset");
    });
    let up = sandbox.up(&[]);
    write(&sandbox, "1.csv", "time,sensor,pm\n2024-01-01 00:00,a,1.5\n2024-01-01 00:00,private,987654.25\n");
    import(&sandbox, "1.csv --table t --key sensor", 0, [2, 0, 0]);
    sandbox.run_expecting(&["sql", "DELETE FROM t WHERE pm > 100"], 0, &[]);
    let state_dir = sandbox.config().state_dir;
    let find = || ["private", "987654.25"].map(|text| contains_text(&state_dir, text));
    assert_eq!(find(), [true, true]);
    run(&sandbox, "table purge t", 0, &[]);
    eventually("the values are erased", || (find() == [false, false]).then_some(()));
    run(&sandbox, "down", 0, &[]);
    up.wait();
    let _up = sandbox.up(&[]);
    assert_eq!(rows(&sandbox, "SELECT sensor FROM t"), "a");
}
