//! Checks the rules of `ARCHITECTURE.md` that Cargo and the compiler do not enforce.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

fn project_dir() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the directories in `directory`.
fn subdirectories(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir())
}

/// Returns the directory of each crate below `crates/`.
fn crate_dirs() -> impl Iterator<Item = PathBuf> {
    subdirectories(&project_dir().join("crates")).flat_map(|layer| subdirectories(&layer))
}

/// The code of the shipped crates by path, without comment lines and unit tests.
static SOURCES: LazyLock<BTreeMap<String, String>> = LazyLock::new(read_sources);

fn read_sources() -> BTreeMap<String, String> {
    fn visit(path: &Path, sources: &mut BTreeMap<String, String>) {
        let name = path.strip_prefix(project_dir()).unwrap().to_string_lossy().replace('\\', "/");
        if name.trim_end_matches(".rs").ends_with("tests") {
            return;
        }
        if path.is_dir() {
            fs::read_dir(path).unwrap().for_each(|entry| visit(&entry.unwrap().path(), sources));
        } else if name.ends_with(".rs") {
            let text = fs::read_to_string(path).unwrap();
            let code = text.split("mod tests {").next().unwrap_or_default();
            let lines: Vec<&str> = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
            sources.insert(name, lines.join("\n"));
        }
    }
    let mut sources = BTreeMap::new();
    ["src", "crates", "ingest"].iter().for_each(|root| visit(&project_dir().join(root), &mut sources));
    assert!(sources.len() > 400, "found only {} source files", sources.len());
    sources
}

/// Asserts that `patterns` occur only in files whose path starts with one of `allowed`.
#[track_caller]
fn assert_confined(patterns: &[&str], allowed: &[&str]) {
    let mut violations = Vec::new();
    for (path, code) in &*SOURCES {
        if !allowed.iter().any(|prefix| path.starts_with(prefix)) {
            let found_patterns = patterns.iter().filter(|pattern| mentions(code, pattern));
            violations.extend(found_patterns.map(|pattern| format!("{path} contains {pattern}")));
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Returns whether `code` contains `pattern` other than as the end of a word, as `monotonic::` contains `tonic::`.
fn mentions(code: &str, pattern: &str) -> bool {
    let starts_with_word = pattern.starts_with(char::is_alphabetic);
    code.match_indices(pattern).any(|(start, _)| !starts_with_word || !code[..start].ends_with(char::is_alphabetic))
}

/// The direct dependencies of each package in `Cargo.lock`, including those of its tests and of all its versions.
static LOCK_FILE: LazyLock<BTreeMap<String, Vec<String>>> = LazyLock::new(|| {
    let mut packages: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for entry in include_str!("../../Cargo.lock").split("\nname = \"").skip(1) {
        let (name, rest) = entry.split_once('"').unwrap();
        let dependencies = rest.lines().filter_map(|line| line.strip_prefix(" \"")?.split([' ', '"']).next());
        packages.entry(name.to_owned()).or_default().extend(dependencies.map(str::to_owned));
    }
    packages
});

/// Returns the packages that `package` depends on, directly or indirectly, including for its tests.
fn dependencies(package: &str) -> BTreeSet<String> {
    let mut visited = BTreeSet::new();
    let mut pending = vec![package.to_owned()];
    while let Some(name) = pending.pop() {
        let names = LOCK_FILE.get(&name).unwrap_or_else(|| panic!("{name} is not in Cargo.lock")).iter().cloned();
        // No code can use a package through this crate.
        let names = names.filter(|name| name != "overlay-features");
        // The lock file also lists what only a build for WebAssembly would use.
        let names = names.filter(|name| name != "js-sys");
        // The platform layer needs Tokio for signals and sockets, and does not re-export it to the users of its files.
        let names = names.filter(|dependency| name != "overlay-host" || dependency != "tokio");
        pending.extend(names.filter(|name| visited.insert(name.clone())));
    }
    visited
}

/// The directories of `crates/`, from the lowest to the highest.
const LAYERS: [&str; 5] = ["base", "overlay", "engine", "air", "server"];

#[test]
fn no_crate_depends_on_a_higher_layer() {
    let mut layers = BTreeMap::new();
    for directory in crate_dirs() {
        let layer = LAYERS.iter().position(|layer| directory.parent().unwrap().ends_with(layer));
        let manifest = fs::read_to_string(directory.join("Cargo.toml")).unwrap();
        let package = manifest.split("name = \"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
        layers.insert(package.to_owned(), layer.unwrap_or_else(|| panic!("{package} is in no layer")));
    }
    for (package, layer) in &layers {
        let mut higher = dependencies(package);
        higher.retain(|dependency| layers.get(dependency).is_some_and(|other| other > layer));
        assert!(higher.is_empty(), "{package} is in crates/{}, and depends on {higher:?}", LAYERS[*layer]);
    }
}

#[test]
fn heavy_dependencies_stay_in_their_layers() {
    assert!(dependencies("overlay-engine").contains("datafusion-sql"));
    for (package, forbidden) in [
        ("overlay-client", &["datafusion-common"][..]),
        ("overlay-cluster", &["datafusion-common", "arrow-array", "tokio"]),
        ("overlay-scheduler", &["datafusion-common", "arrow-array", "tonic"]),
        ("overlay-examples", &["datafusion-common", "arrow-array", "tonic"]),
        ("overlay-ingest", &["datafusion-common", "tokio"]),
        ("overlay-functions", &["overlay-sql", "overlay-engine", "overlay-cluster"]),
        ("overlay-sql", &["overlay-engine", "overlay-cluster"]),
        ("overlay-storage", &["datafusion-common", "tokio"]),
        ("overlay-engine", &["tonic", "overlay-planner"]),
        ("overlay-planner", &["tonic"]),
        ("overlay-results", &["overlay-planner"]),
        ("overlay-rpc", &["overlay-planner"]),
        ("overlay-air-quality", &["tonic"]),
        ("overlay-air-rules", &["datafusion-common", "arrow-array", "tokio"]),
        ("overlay-config", &["datafusion-common", "arrow-array", "tonic"]),
        ("overlay-delivery", &["datafusion-common", "tonic"]),
        ("overlay-devices", &["datafusion-common", "tonic"]),
        ("overlay-output", &["datafusion-common", "tonic"]),
        ("overlay-frontend", &["datafusion-common"]),
        ("overlay-runtime", &["datafusion-common", "overlay-membership"]),
        ("overlay-membership", &["datafusion-common"]),
    ] {
        let dependencies = dependencies(package);
        for name in forbidden {
            assert!(!dependencies.contains(*name), "{package} depends on {name}");
        }
    }
}

/// Tests may use the parser and its generator anywhere. A node needs it for configured directories without a cache.
#[test]
fn only_programs_and_configured_directories_use_the_airnow_parser() {
    let allowed = [
        "ingest/",
        "src/cli/",
        "crates/server/node/src/configured/source.rs",
        "crates/server/node/src/configured/local_partitions.rs",
    ];
    assert_confined(&["overlay_ingest"], &allowed);
    for name in ["air-quality", "client", "columnar", "config", "engine", "frontend", "import", "planner", "storage"] {
        let directory = crate_dirs().find(|directory| directory.ends_with(name)).unwrap();
        let manifest = fs::read_to_string(directory.join("Cargo.toml")).unwrap();
        let without_tests = manifest.split("[dev-dependencies]").next().unwrap_or_default();
        assert!(!without_tests.contains("overlay-ingest"), "{name} depends on overlay-ingest");
    }
}

/// The modules of the node, from the lowest to the highest.
const NODE_LAYERS: &str = "http_client import_select partitions configured replicas \
    write::queues write::batch write::locks write::expiry_clock air::write::device_records write::fence write::writer \
    write::check_table_name write::permissions write::adoption write::workspace \
    air::write::supporting air::write::privacy air::write::jurisdiction write::transaction write::plan \
    air::write::stored_instruments air::write::splits \
    write::maintenance write::live air::write::companion write::entry::importer \
    air::write::instruments air::write::device_rows air::write::senders air::write::device_filter write::entry write \
    air::write error members query notify services::objects::checks air::service services air \
    acme certificates ports start";

/// Returns the position of a module or an item of the node in [`NODE_LAYERS`].
fn node_layer(path: &str) -> Option<usize> {
    let path = match path.split("::").next()? {
        "monitor" => "services",
        "NodeError" => "error",
        // The one function of the crate root that the modules use. It imports none of them.
        "fingerprint" => "partitions",
        "Node" | "CLOSE_TIMEOUT" | "DRAIN_MAX" => "start",
        _ => path,
    };
    NODE_LAYERS.split_whitespace().position(|layer| format!("{path}::").starts_with(&format!("{layer}::")))
}

/// Returns the rest of each path in `code` that follows `start`. A list in braces gives one path for each item.
fn paths_after(start: &str, code: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for (index, _) in code.match_indices(start).filter(|(index, _)| !code[..*index].ends_with(char::is_alphabetic)) {
        let import = &code[index + start.len()..];
        let end = import.find(|c: char| !c.is_alphanumeric() && c != '_' && c != ':').unwrap_or(import.len());
        let (prefix, rest) = import.split_at(end);
        let list = rest.strip_prefix('{').and_then(|list| list.split('}').next()).unwrap_or_default();
        let items = list.trim_end().trim_end_matches(',').split(',');
        paths.extend(items.map(|item| format!("{prefix}{}", item.trim())));
    }
    paths
}

/// Returns the paths within the crate that each module below `root` imports. It omits the crate's root.
fn imports(root: &str) -> BTreeMap<String, Vec<String>> {
    let mut imports = BTreeMap::new();
    for (path, code) in &*SOURCES {
        let Some(file) = path.strip_prefix(root).filter(|file| *file != "lib.rs") else { continue };
        let modules: Vec<&str> = file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        let mut code = code.clone();
        for depth in 0..modules.len() {
            let ancestor: String = modules[..depth].iter().map(|module| format!("{module}::")).collect();
            code = code.replace(&"super::".repeat(modules.len() - depth), &format!("crate::{ancestor}"));
        }
        let mut names = paths_after("crate::", &code);
        names.retain(|name| !name.is_empty());
        imports.insert(modules.join("::"), names);
    }
    imports
}

/// Asserts that each module below `root` imports only its own layer and lower ones. `layer_of` takes a path in the crate.
#[track_caller]
fn assert_layered(root: &str, layer_of: impl Fn(&str) -> Option<usize>) {
    let mut violations = Vec::new();
    for (module, mut names) in imports(root) {
        let own_layer = layer_of(&module).unwrap_or_else(|| panic!("{module} of {root} is in no layer"));
        names.retain(|name| layer_of(name).is_none_or(|layer| layer > own_layer));
        violations.extend(names.iter().map(|name| format!("{module} imports {name}")));
    }
    assert!(violations.is_empty(), "in {root}: {violations:#?}");
}

/// A module counts as importing its submodules, so these may not import its items.
#[test]
fn the_air_quality_layer_has_no_import_cycle() {
    for root in ["crates/air/air-quality/src/", "crates/air/air-rules/src/", "crates/air/devices/src/"] {
        let imports = imports(root);
        let is_within = |path: &str, module: &str| format!("{path}::").starts_with(&format!("{module}::"));
        let mut graph = BTreeMap::new();
        for (module, names) in &imports {
            let mut used = BTreeSet::from_iter(imports.keys().filter(|other| is_within(other, module)));
            used.extend(names.iter().filter_map(|name| imports.keys().rfind(|other| is_within(name, other))));
            used.remove(module);
            graph.insert(module, used);
        }
        while let Some((&leaf, _)) = graph.iter().find(|(_, used)| used.is_empty()) {
            graph.remove(leaf);
            graph.values_mut().for_each(|used| used.retain(|other| *other != leaf));
        }
        assert!(graph.is_empty(), "these modules of {root} are in a cycle, or import one: {graph:#?}");
    }
}

#[test]
fn imports_in_the_node_point_one_way() {
    assert_layered("crates/server/node/src/", node_layer);
}

/// Each line of the list has a file of the node, and an item of the application that it uses. The list may only shrink.
#[test]
fn the_node_uses_the_application_only_as_listed() {
    let mut uses = BTreeSet::new();
    for (path, code) in &*SOURCES {
        let Some(file) = path.strip_prefix("crates/server/node/src/") else { continue };
        if file.starts_with("air/") || file.starts_with("start/") {
            continue;
        }
        // The second also finds the application in this crate and in the frontend, by any path.
        for start in ["overlay_air", "air::", "overlay_devices"] {
            uses.extend(paths_after(start, code).iter().map(|rest| format!("{file} {start}{rest}")));
        }
    }
    let listed = BTreeSet::from_iter(include_str!("application_in_node.txt").lines().map(str::to_owned));
    let new = &uses - &listed;
    assert!(new.is_empty(), "move this code to crates/server/node/src/air, or pass in what it needs: {new:#?}");
    let unused = &listed - &uses;
    assert!(unused.is_empty(), "remove these from tests/it/application_in_node.txt: {unused:#?}");
}

/// Returns the modules that the comment of a `lib.rs` or `mod.rs` lists, in their order.
fn listed_modules(text: &str) -> Vec<&str> {
    let items = text.lines().filter(|line| line.starts_with("//! - "));
    items.flat_map(|item| item.split('`').skip(1).step_by(2)).collect()
}

/// The exports of `mod.rs` count as its highest layer, so that they cannot hide a cycle.
#[test]
fn imports_in_the_catalog_point_one_way() {
    let root = "crates/overlay/cluster/src/";
    let text = fs::read_to_string(project_dir().join(root).join("tables/mod.rs")).unwrap();
    let listed = listed_modules(&text);
    let layer_of = |path: &str| listed.iter().position(|module| path.split("::").nth(1) == Some(module));
    for (module, names) in imports(root).iter().filter(|(module, _)| module.starts_with("tables::")) {
        let own_layer = layer_of(module).unwrap_or_else(|| panic!("tables/mod.rs does not list {module}"));
        for name in names.iter().filter(|name| name.starts_with("tables")) {
            assert!(layer_of(name).is_some_and(|layer| layer <= own_layer), "{module} imports {name}");
        }
    }
}

/// The list in each `lib.rs` gives the order. What it does not list is an item of the root, which every module may use.
#[test]
fn imports_in_the_engine_the_planner_and_air_quality_point_one_way() {
    for root in ["crates/engine/engine/src/", "crates/engine/planner/src/", "crates/air/air-quality/src/"] {
        let lib = fs::read_to_string(project_dir().join(root).join("lib.rs")).unwrap();
        let listed = listed_modules(&lib);
        assert_layered(root, |path| {
            let name = path.split("::").next()?;
            let is_module = lib.contains(&format!("mod {name};"));
            if is_module { listed.iter().position(|module| *module == name) } else { Some(0) }
        });
    }
}

#[test]
fn only_transactions_change_the_catalog() {
    let steps = [".lock_table(", ".lock_catalog(", ".begin_change(", "catalog().stage(", "catalog().propose("];
    assert_confined(&steps, &["crates/server/node/src/write/transaction.rs"]);
}

#[test]
fn wire_types_stay_in_the_transport_layer() {
    // Flight SQL is a gRPC protocol of its own, and predicates travel in DataFusion's protobuf format.
    let allowed = [
        "crates/overlay/transport/",
        "crates/server/rpc/",
        "crates/server/node/src/query/mesh/rpc.rs",
        "crates/server/frontend/src/flight_sql/",
        "crates/engine/engine/src/wire_predicate.rs",
    ];
    assert_confined(&["tonic::", "prost::", "::wire::", "::wire;"], &allowed);
}

/// CSV doubles quotation marks too, so only strings can be checked.
#[test]
fn sql_strings_are_quoted_in_one_place() {
    assert_confined(&[r#".replace('\'', "''")"#], &["crates/base/core/src/quote.rs"]);
}

/// Its API changes with every major release.
#[test]
fn datafusion_distributed_stays_in_one_module() {
    assert_confined(&["datafusion_distributed"], &["crates/server/node/src/query/mesh/"]);
}

/// Each direct call compiles the whole walk again, which is a large part of the build time.
#[test]
fn generic_tree_walks_stay_in_two_files() {
    let imports = ["TreeNode,", "TreeNode}", "TreeNode;"];
    let methods = ["_with_subqueries(", ".map_subqueries(", ".map_expressions(", ".apply_expressions(|"];
    assert_confined(&[&imports[..], &methods].concat(), &["crates/engine/sql/src/walk.rs"]);
    assert_confined(&["visit_expressions", "visit_relations", ".visit(&mut "], &["crates/engine/sql/src/ast_walk.rs"]);
}

#[test]
fn platform_specific_code_stays_in_few_files() {
    let allowed = ["crates/base/host/"];
    let patterns = [
        "rustix",
        "libc::",
        "std::os::",
        "signal::unix",
        "signal::windows",
        "windows_sys",
        "sysinfo",
        "cfg(unix)",
        "cfg(not(unix))",
        "cfg(windows)",
        "target_os",
        "\"/proc",
        "/dev/",
    ];
    assert_confined(&patterns, &allowed);
}

#[test]
fn clippy_forbids_raw_file_operations_outside_the_platform_layer() {
    let root = fs::read_to_string(project_dir().join("clippy.toml")).unwrap();
    for path in SOURCES.keys().filter(|path| path.ends_with("src/lib.rs") && !path.starts_with("crates/base/host/")) {
        let path = project_dir().join(path);
        let nearest = path.ancestors().find_map(|dir| fs::read_to_string(dir.join("clippy.toml")).ok()).unwrap();
        for rule in root.lines().filter(|line| !line.starts_with('#')) {
            assert!(nearest.contains(rule), "the clippy.toml of {} lacks {rule}", path.display());
        }
    }
    assert_confined(&["[allow(clippy::disallowed_methods"], &["crates/base/host/"]);
}

/// The rest of the node may use these, so Clippy does not check it.
#[test]
fn the_coverage_check_is_deterministic() {
    let code = &SOURCES["crates/server/node/src/query/coverage_check.rs"];
    assert!(!["::now", "::spawn", "getrandom"].iter().any(|call| code.contains(call)));
}

/// The engine addresses columns by index and type, so that other schemas can be added.
#[test]
fn only_air_quality_code_names_columns() {
    let schema = overlay_ingest::observations();
    // "parameter" is also an ordinary word in messages about SQL.
    let columns = schema.fields().iter().filter(|field| field.name() != "parameter");
    let names: Vec<String> = columns.map(|field| format!("{:?}", field.name())).collect();
    let allowed = [
        "ingest/",
        "src/cli/",
        "crates/server/frontend/src/http/parameters.rs",
        "crates/air/air-quality/src/",
        "crates/air/air-rules/src/",
        "crates/base/core/src/observations.rs",
        "crates/base/core/src/readings.rs",
        "crates/base/core/src/site_edits.rs",
        "crates/air/devices/src/",
        "crates/engine/import/src/preset/",
        "crates/engine/planner/src/range_query.rs",
        "crates/engine/sql/src/syntax/table_functions.rs",
    ];
    assert_confined(&names.iter().map(String::as_str).collect::<Vec<_>>(), &allowed);
}

/// While a rayon worker waits for another pool, it runs further jobs on its own stack, which can then grow without
/// bound. The patterns are the rayon calls that wait.
#[test]
fn no_code_waits_for_another_rayon_pool() {
    assert_confined(&[".install(", ".in_place_scope(", ".scope(", ".scope_fifo(", ".broadcast("], &[]);
}

/// Cargo would silently skip them.
#[test]
fn libraries_that_disable_tests_or_examples_have_none() {
    fn read_all(path: &Path) -> String {
        if path.is_dir() {
            return fs::read_dir(path).unwrap().map(|entry| read_all(&entry.unwrap().path())).collect();
        }
        fs::read_to_string(path).unwrap_or_default()
    }
    for directory in crate_dirs().chain([project_dir().to_owned()]) {
        let manifest = fs::read_to_string(directory.join("Cargo.toml")).unwrap();
        let Some((_, rest)) = manifest.split_once("\n[lib]\n") else { continue };
        let settings: Vec<&str> = rest.lines().take_while(|line| !line.is_empty()).collect();
        let code = read_all(&directory.join("src"));
        if settings.contains(&"test = false") {
            assert!(!code.contains("#[cfg(test)]"), "remove `test = false` from {}", directory.display());
        }
        if settings.contains(&"doctest = false") {
            let fences = code.lines().filter_map(|line| line.split_once(" ```"));
            let has_example = fences.step_by(2).any(|(_, language)| ["", "rust", "no_run"].contains(&language));
            assert!(!has_example, "remove `doctest = false` from {}", directory.display());
        }
    }
}

#[test]
fn the_readme_command_tests_every_offer_of_the_earlier_systems() {
    let list = |options: &[&str]| {
        let output = Command::new(std::env::current_exe().unwrap()).arg("--list").args(options).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let all = list(&[]);
    let ignored = list(&["--ignored"]);
    for name in include_str!("offers.txt").lines().filter(|line| line.contains("::")) {
        let line = format!("{name}: test");
        assert!(all.contains(&line), "offers.txt names {name}, which does not exist");
        // Other systems lack some features.
        assert!(!ignored.contains(&line) || !cfg!(target_os = "linux"), "{name} tests an offer, but is ignored");
    }
}
