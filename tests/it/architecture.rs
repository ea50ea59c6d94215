//! Who sees whom, checked on the source text: the rooms that decide never see the node that acts, no two see each
//! other, and the wire stays behind its door.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The rooms, and which others each sees: all of them, and no more. The rooms of the engine are those below it.
const SEES: &[(&str, &[&str])] = &[
    ("api", &["columnar", "routing"]),
    (
        "cli",
        &[
            "api",
            "client",
            "columnar",
            "config",
            "datasets",
            "delivery",
            "engine::message",
            "engine::planning",
            "leader",
            "node",
            "routing",
            "scheduling",
            "transport",
        ],
    ),
    ("client", &["api", "columnar", "datasets", "delivery", "routing", "transport"]),
    ("cluster", &["routing"]),
    ("columnar", &[]),
    ("config", &["cluster", "delivery", "routing", "scheduling"]),
    ("datasets", &["routing"]),
    ("delivery", &["api", "columnar", "scheduling"]),
    ("engine::range_predicate", &["columnar"]),
    (
        "engine::exchange",
        &["api", "columnar", "engine::message", "engine::scan", "engine::storage", "routing", "scheduling"],
    ),
    ("engine::aggregation", &["columnar", "engine::wire_predicate"]),
    ("engine::functions", &["columnar"]),
    ("engine::message", &["api", "columnar", "engine::aggregation", "engine::wire_predicate", "routing", "scheduling"]),
    (
        "engine::planning",
        &[
            "api",
            "columnar",
            "engine::aggregation",
            "engine::range_predicate",
            "engine::exchange",
            "engine::functions",
            "engine::message",
            "engine::scan",
            "engine::storage",
            "engine::wire_predicate",
            "routing",
            "scheduling",
        ],
    ),
    (
        "engine::scan",
        &[
            "api",
            "columnar",
            "engine::aggregation",
            "engine::range_predicate",
            "engine::functions",
            "engine::message",
            "engine::storage",
            "routing",
            "scheduling",
        ],
    ),
    ("engine::storage", &["columnar", "engine::aggregation", "engine::range_predicate"]),
    ("engine::wire_predicate", &["engine::range_predicate"]),
    ("front", &["api", "columnar", "delivery", "routing", "transport"]),
    ("leader", &["api", "columnar", "datasets", "delivery", "engine::exchange", "routing", "scheduling"]),
    (
        "node",
        &[
            "api",
            "cluster",
            "columnar",
            "config",
            "datasets",
            "delivery",
            "engine::exchange",
            "engine::message",
            "engine::planning",
            "engine::scan",
            "engine::storage",
            "front",
            "leader",
            "routing",
            "scheduling",
            "transport",
        ],
    ),
    ("routing", &[]),
    ("scheduling", &["api", "routing"]),
    (
        "transport",
        &[
            "api",
            "columnar",
            "datasets",
            "delivery",
            "engine::aggregation",
            "engine::exchange",
            "engine::message",
            "engine::scan",
            "engine::wire_predicate",
            "routing",
            "scheduling",
        ],
    ),
];

/// Every source file of a package below `src`, by its path there.
fn sources(package: &str) -> BTreeMap<PathBuf, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(package).join("src");
    let mut found = BTreeMap::new();
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a folder of sources") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let below = path.strip_prefix(&root).expect("below the root").to_owned();
                found.insert(below, fs::read_to_string(&path).expect("text"));
            }
        }
    }
    assert!(found.len() > 5, "{package} has sources");
    found
}

/// The text without comments.
fn code(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(|line| line.split("//").next().unwrap_or_default())
}

/// Every path of ours in the text, from the crate's root: of `use` with all that stands in its braces, and of paths in
/// code. `module` is where the text stands, `children` are the modules below it that it may name without more.
fn imports(text: &str, module: &[String], children: &[String]) -> Vec<Vec<String>> {
    let code: String = code(text).collect::<Vec<_>>().join(" ");
    let mut found = Vec::new();
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let words = ["crate", "super", "self"].into_iter().chain(children.iter().map(String::as_str));
    let words: Vec<String> = words.map(|word| format!("{word}::")).collect();
    let starts: BTreeSet<usize> = words.iter().flat_map(|word| code.match_indices(word)).map(|(at, _)| at).collect();
    // What stands in the braces of a path is read with it.
    let mut read = 0;
    for start in starts {
        let before = code[..start].chars().next_back();
        // `super::super::` is read from its beginning, and `$crate` is a macro's.
        if start >= read && before.is_none_or(|c| !is_word(c) && !matches!(c, ':' | '$')) {
            read = code.len() - read_path(&code[start..], Vec::new(), &mut found).len();
        }
    }
    let resolved = found.into_iter().map(|path| {
        let up = path.iter().take_while(|name| *name == "super").count();
        let (from, left_out) = match path.first().map(String::as_str) {
            Some("crate") => (0, 1),
            Some("super") => (module.len().saturating_sub(up), up),
            Some("self") => (module.len(), 1),
            _ => (module.len(), 0),
        };
        module[..from].iter().cloned().chain(path.into_iter().skip(left_out)).collect()
    });
    resolved.collect()
}

/// Reads a path and, if it ends in braces, all that are in them; gives what is behind it.
fn read_path<'a>(text: &'a str, mut path: Vec<String>, found: &mut Vec<Vec<String>>) -> &'a str {
    let mut text = text.trim_start();
    loop {
        let end = text.find(|c: char| !(c.is_alphanumeric() || c == '_')).unwrap_or(text.len());
        if end > 0 {
            path.push(text[..end].to_owned());
        }
        text = &text[end..];
        match text.strip_prefix("::") {
            Some(rest) if rest.starts_with('{') => {
                text = &rest[1..];
                while !text.starts_with('}') && !text.is_empty() {
                    text = read_path(text, path.clone(), found);
                    text = text.find([',', '}']).map_or("", |at| text[at..].trim_start_matches(',').trim_start());
                }
                return text.get(1..).unwrap_or_default();
            }
            Some(rest) => text = rest,
            None => {
                found.push(path);
                return text;
            }
        }
    }
}

/// Where a file stands, from the crate's root.
fn module_of(file: &Path) -> Vec<String> {
    let names = file.iter().map(|name| name.to_string_lossy().trim_end_matches(".rs").to_owned());
    names.filter(|name| name != "mod").collect()
}

/// The room of a path: its first name, in the engine the second as well.
fn room_of(path: &[String]) -> Option<String> {
    match path {
        [first, second, ..] if first == "engine" => Some(format!("engine::{second}")),
        [first, ..] => Some(first.clone()),
        [] => None,
    }
}

fn part_of(file: &Path) -> String {
    module_of(file).first().cloned().unwrap_or_default()
}

/// What each room sees, tests apart.
fn seen() -> BTreeMap<String, BTreeSet<String>> {
    let sources = sources("");
    let modules: Vec<Vec<String>> = sources.keys().map(|file| module_of(file)).collect();
    // A point in time is a word of the language to everybody.
    let rooms: BTreeSet<String> = modules
        .iter()
        .filter_map(|module| room_of(module))
        .filter(|room| !["moment", "suggestion", "time_zone"].contains(&&**room))
        .collect();
    let mut seen: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (file, text) in &sources {
        let module = module_of(file);
        let is_test = module.last().is_some_and(|name| name.ends_with("tests"));
        let Some(room) = room_of(&module).filter(|room| {
            !is_test && !["lib", "main", "engine", "moment", "suggestion", "time_zone"].contains(&&**room)
        }) else {
            continue;
        };
        let text = own(text);
        let others = imports(text, &module, &[]).into_iter().filter_map(|path| room_of(&path));
        let others = others.filter(|other| *other != room && rooms.contains(other));
        let others: Vec<String> = others.collect();
        seen.entry(room).or_default().extend(others);
    }
    seen
}

#[test]
fn rooms_see_what_the_table_says() {
    let table =
        SEES.iter().map(|(room, others)| ((*room).to_owned(), others.iter().map(|one| (*one).to_owned()).collect()));
    let table: BTreeMap<String, BTreeSet<String>> = table.collect();
    let seen = seen();
    let written: String = seen
        .iter()
        .map(|(room, others)| format!("    ({room:?}, &{:?}),\n", others.iter().collect::<Vec<_>>()))
        .collect();
    assert!(table == seen, "the table would be\n{written}");
    for (room, others) in &seen {
        for other in others {
            assert!(!seen[other].contains(room), "{room} and {other} import each other");
        }
    }
}

/// The text of a file without its tests.
fn own(text: &str) -> &str {
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default()
}

/// Which files of a package each one uses: those in which the names that it imports are defined, not those that pass
/// them on. A part may use what the head of its own folder defines; that does not count.
fn uses(package: &str) -> BTreeMap<Vec<String>, BTreeSet<Vec<String>>> {
    let sources = sources(package);
    let files = sources.iter().map(|(file, text)| (module_of(file), own(text)));
    let is_counted = |module: &[String]| {
        module.last().is_some_and(|name| !name.ends_with("tests") && !["lib", "main"].contains(&name.as_str()))
    };
    let files: BTreeMap<Vec<String>, &str> = files.filter(|(module, _)| is_counted(module)).collect();
    let imports_of = |module: &Vec<String>, text: &str| {
        let below = files.keys().filter(|other| other.len() == module.len() + 1 && other.starts_with(module));
        imports(text, module, &below.filter_map(|other| other.last().cloned()).collect::<Vec<_>>())
    };
    let mut passed_on: BTreeMap<Vec<String>, Vec<String>> = BTreeMap::new();
    for (module, text) in &files {
        let text = code(text).collect::<Vec<_>>().join(" ");
        let starts = text.match_indices("use ").map(|(at, _)| at);
        for start in starts.filter(|at| text[..*at].trim_end().ends_with("pub") || text[..*at].ends_with(") ")) {
            let statement = text[start..].split(';').next().unwrap_or_default();
            for path in imports_of(module, statement) {
                let name = module.iter().chain(path.last()).cloned().collect();
                passed_on.insert(name, path);
            }
        }
    }
    let home = |mut path: Vec<String>| {
        // What is passed on may be passed on again, but not for ever.
        for _ in 0..5 {
            let known = (1..=path.len())
                .rev()
                .find(|length| passed_on.contains_key(&path[..*length]) && !files.contains_key(&path[..*length]));
            let Some(length) = known else { break };
            path = passed_on[&path[..length]].iter().chain(&path[length..]).cloned().collect();
        }
        (1..=path.len()).rev().map(|length| path[..length].to_vec()).find(|path| files.contains_key(path))
    };
    let used = files.iter().map(|(module, text)| {
        let homes = imports_of(module, text).into_iter().filter_map(home);
        (module.clone(), homes.filter(|home| !module.starts_with(home)).collect())
    });
    used.collect()
}

/// All files that one leads to.
fn reached<'a>(
    from: &Vec<String>,
    uses: &'a BTreeMap<Vec<String>, BTreeSet<Vec<String>>>,
) -> BTreeSet<&'a Vec<String>> {
    let (mut reached, mut open) = (BTreeSet::new(), vec![&uses[from]]);
    while let Some(next) = open.pop() {
        open.extend(next.iter().filter(|file| reached.insert(*file)).map(|file| &uses[file]));
    }
    reached
}

#[test]
fn no_more_than_three_files_use_each_other() {
    for package in ["", "bench", "ingest"] {
        let uses = uses(package);
        let reached: BTreeMap<_, _> = uses.keys().map(|file| (file, reached(file, &uses))).collect();
        let arrows: usize = uses.values().map(BTreeSet::len).sum();
        assert!(arrows > uses.len() / 2, "{package}: {arrows} imports are found");
        for (file, others) in &reached {
            let circle: Vec<String> =
                others.iter().filter(|other| reached[**other].contains(file)).map(|file| file.join("/")).collect();
            assert!(circle.len() <= 3, "these files of {package:?} import each other in a circle: {circle:?}");
        }
    }
}

#[test]
fn only_transport_sees_the_wire() {
    // DataFusion's own protobuf of its expressions is the form in which a predicate crosses.
    const EXCEPTIONS: &[(&str, &str)] = &[("engine/wire_predicate.rs", "prost")];
    let mut broken = Vec::new();
    for (file, text) in sources("") {
        // Flight SQL is a protocol of its own, over gRPC too.
        if part_of(&file) == "transport" || file.starts_with("front/flight_sql") {
            continue;
        }
        for word in ["tonic", "prost", "include_proto"] {
            let is_excused = EXCEPTIONS.contains(&(&*file.to_string_lossy(), word));
            let used =
                code(&text).any(|line| line.contains(&format!("{word}::")) || line.contains(&format!("{word}!")));
            if used && !is_excused {
                broken.push(format!("{} mentions {word}", file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn calls_of_one_system_stand_in_one_file() {
    // What only tests use, and one sync of a folder that other systems do not have.
    const EXCEPTIONS: &[(&str, &str)] = &[
        ("cli/place.rs", "std::os::"),
        ("cli/place.rs", "cfg(unix)"),
        ("cache_writer.rs", "cfg(unix)"),
        ("cache_writer.rs", "cfg(not(unix))"),
    ];
    const WORDS: &[&str] = &[
        "rustix",
        "libc::",
        "windows_sys",
        "std::os::",
        "signal::unix",
        "cfg(unix)",
        "cfg(windows)",
        "cfg(not(unix))",
        "target_os",
        "\"/proc",
        "/dev/",
    ];
    let mut broken = Vec::new();
    for package in ["", "bench", "ingest"] {
        for (file, text) in sources(package) {
            let name = file.to_string_lossy().replace('\\', "/");
            for word in WORDS {
                let is_excused = name == "node/os.rs" || EXCEPTIONS.contains(&(&*name, word));
                if !is_excused && code(&text).any(|line| line.contains(word)) {
                    broken.push(format!("{package} {name} mentions {word}"));
                }
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn ingest_and_bench_stand_alone() {
    for (file, text) in sources("ingest").into_iter().chain(sources("bench")) {
        let sees = |word: &str| code(&text).any(|line| line.contains(word));
        for word in ["overlay::", "datafusion", "tonic", "tokio"] {
            assert!(!sees(word), "{} mentions {word}", file.display());
        }
    }
}

/// What is computed knows columns by their places and types, so that another data set can have others.
#[test]
fn columns_of_observations_are_named_at_the_edge() {
    // What a range query and a NowCast ask for is about observations; `aqi` is a function too.
    const EDGE: [&str; 5] = [
        "engine/functions/air_quality.rs",
        "engine/planning/filter.rs",
        "engine/planning/sql/nowcasts.rs",
        "engine/planning/sql/table_functions.rs",
        "front/http/parameters.rs",
    ];
    let columns: Vec<String> =
        overlay_ingest::observations().fields().iter().map(|field| format!("{:?}", field.name())).collect();
    for (file, text) in sources("") {
        let name = file.to_string_lossy().replace('\\', "/");
        let is_test = module_of(&file).last().is_some_and(|name| name.ends_with("tests"));
        if part_of(&file) == "cli" || is_test || EDGE.contains(&name.as_str()) {
            continue;
        }
        for line in code(own(&text)) {
            assert!(!columns.iter().any(|column| line.contains(column)), "{name} names a column: {line}");
        }
    }
}

/// A rayon worker that waits for another pool steals further jobs onto its stack, without a bound.
#[test]
fn no_code_waits_for_another_rayon_pool() {
    for package in ["", "bench", "ingest"] {
        for (file, text) in sources(package) {
            for call in [".install(", ".in_place_scope(", ".scope(", ".scope_fifo(", ".broadcast("] {
                assert!(!code(own(&text)).any(|line| line.contains(call)), "{} calls {call}", file.display());
            }
        }
    }
}

#[test]
fn a_shared_thing_has_a_home() {
    for package in ["", "bench", "ingest"] {
        for file in sources(package).keys() {
            for name in file.iter().map(|name| name.to_string_lossy().trim_end_matches(".rs").to_owned()) {
                let is_nobodys = ["utils", "util", "common", "helpers", "types", "manager"].contains(&name.as_str());
                assert!(!is_nobodys, "{}", file.display());
            }
        }
    }
}

#[test]
fn imports_are_found_in_every_form() {
    let module = ["engine", "scan", "job"].map(str::to_owned);
    let children = ["together".to_owned()];
    for (text, expected) in [
        ("use together::Block; use super::together;", "engine::scan::job::together::Block engine::scan::together"),
        ("use crate::node::Node;", "node::Node"),
        ("use crate::{routing::{NodeId, Team as T}, node};", "routing::NodeId routing::Team node"),
        ("use super::{Output, together::Block};", "engine::scan::Output engine::scan::together::Block"),
        ("use super::super::message;", "engine::message"),
        ("let x = crate::cli::run(); super::told(1)", "cli::run engine::scan::told"),
        ("// crate::node is not seen", ""),
    ] {
        let found: Vec<String> = imports(text, &module, &children).iter().map(|path| path.join("::")).collect();
        assert_eq!(found.join(" "), expected, "{text}");
    }
}

/// The types of a file that stand on their own, not in a test.
fn types(text: &str) -> Vec<&str> {
    let named = own(text).lines().filter_map(|line| {
        let line = line.strip_prefix("pub ").unwrap_or(line);
        let line = if line.starts_with("pub(") { line.split_once(") ")?.1 } else { line };
        let kinds = ["struct ", "enum ", "trait ", "type ", "union "];
        kinds.iter().find_map(|kind| line.strip_prefix(kind))
    });
    named.filter_map(|name| name.split(|c: char| !c.is_alphanumeric()).next()).collect()
}

/// So that a name can be looked up: it means one thing, and says what that is, not what was done to it.
#[test]
fn a_types_name_is_its_own_and_a_noun() {
    const PARTICIPLES: [&str; 13] =
        ["Held", "Kept", "Told", "Known", "Spent", "Found", "Gone", "Taken", "Made", "Seen", "Heard", "Sent", "Read"];
    let is_participle = |name: &str| {
        // Speed and Seed are nouns.
        (name.ends_with("ed") && !name.ends_with("eed")) || PARTICIPLES.iter().any(|end| name.ends_with(end))
    };
    let mut homes: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (file, text) in sources("") {
        if module_of(&file).last().is_some_and(|name| name.ends_with("tests")) {
            continue;
        }
        for name in types(&text) {
            assert!(!is_participle(name), "{name} in {}", file.display());
            homes.entry(name.to_owned()).or_default().push(file.display().to_string());
        }
    }
    let shared: Vec<_> = homes.iter().filter(|(_, files)| files.len() > 1).collect();
    assert!(shared.is_empty() && homes.len() > 400, "{shared:?}");
}
