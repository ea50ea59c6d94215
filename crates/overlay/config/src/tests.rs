use super::*;

const ONE_HOST: &str = include_str!("../../../../configs/one_host.json");

pub(super) fn load(name: &str) -> Config {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).unwrap().join("configs").join(name);
    Config::load(&path).unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn shipped_files_let_the_memory_limits_follow_the_machine() {
    for name in ["embedded.json", "five_process.json", "one_host.json", "two_hosts.json"] {
        assert_eq!(load(name).limits.explicit, ExplicitLimits::default(), "{name}");
    }
}

fn links(config: &Config) -> String {
    config.links().links().map(|link| link.to_string()).collect::<Vec<_>>().join(" ")
}

/// Formats each process as `"A leader green 127.0.0.1:60051"`, followed by `data` if it stores data.
fn processes(config: &Config) -> Vec<String> {
    let data = |process: &ProcessConfig| if process.holds_data { " data" } else { "" };
    let line = |p: &ProcessConfig| format!("{} {} {} {}:{}{}", p.id, p.role, p.team, p.host, p.port, data(p));
    config.processes.values().map(line).collect()
}

#[test]
fn shipped_files_describe_the_documented_clusters() {
    let one_host = load("one_host.json");
    assert_eq!(links(&one_host), "A-B A-E B-C B-D D-E E-F");
    assert_eq!(
        processes(&one_host),
        [
            "A leader green 127.0.0.1:60051",
            "B team_leader green 127.0.0.1:60052 data",
            "C worker green 127.0.0.1:60053 data",
            "D worker pink 127.0.0.1:60054 data",
            "E team_leader pink 127.0.0.1:60055 data",
            "F worker pink 127.0.0.1:60056 data",
        ]
    );
    let two_hosts = load("two_hosts.json");
    assert_eq!(links(&two_hosts), links(&one_host));
    let ids_on_host =
        |host: &str| two_hosts.processes.values().filter(|p| p.host == host).map(|p| p.id.as_str()).collect::<String>();
    assert_eq!((ids_on_host("192.168.1.2"), ids_on_host("192.168.1.1")), ("ABD".to_string(), "CEF".to_string()));
    assert_eq!(
        Fingerprint::new(&one_host, 1, 1, "s").differences(&Fingerprint::new(&two_hosts, 1, 1, "s")),
        ["tls"],
        "only addresses and TLS differ"
    );
    let five_processes = load("five_process.json");
    assert_eq!(links(&five_processes), "A-B B-C B-D C-E D-E");
    assert_eq!(
        processes(&five_processes),
        [
            "A leader all 127.0.0.1:50051",
            "B team_leader all 127.0.0.1:50052 data",
            "C worker all 127.0.0.1:50053 data",
            "D worker all 127.0.0.1:50054 data",
            "E worker all 127.0.0.1:50055 data",
        ]
    );
    let embedded = load("embedded.json");
    assert_eq!(links(&embedded), "");
    assert_eq!(processes(&embedded), ["A leader all 127.0.0.1:50061 data"]);
    for config in [one_host, two_hosts, five_processes, embedded] {
        assert!(config.warnings().is_empty(), "{:?}", config.warnings());
        assert_eq!(config.leader().id.as_str(), "A");
        let strategies = &config.strategies;
        assert_eq!((strategies.forwarding_strategy.as_str(), strategies.async_forwarding), ("parallel", true));
        assert_eq!((strategies.chunking_strategy.as_str(), strategies.chunk_size), ("adaptive", 200));
        assert_eq!(strategies.fairness_strategy, "fair_queue");
        assert_eq!(
            config.default_dataset().root,
            Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).unwrap().join("datasets/2020-fire")
        );
        for day in ["20200810", "20200924"] {
            assert!(config.team_of_date(day.parse().unwrap()).is_some());
        }
        for day in ["20200809", "20200925"] {
            assert!(config.team_of_date(day.parse().unwrap()).is_none());
        }
    }
}

#[test]
fn teams_own_their_days_and_members() {
    let config = load("one_host.json");
    let team = |day: &str| config.team_of_date(day.parse().unwrap()).map(Team::as_str);
    assert_eq!((team("20200820"), team("20200821")), (Some("green"), Some("pink")));
    assert_eq!(config.data_members(&"green".into()), ["B", "C"].map(NodeId::from));
    assert_eq!(config.data_members(&"pink".into()), ["D", "E", "F"].map(NodeId::from));
    let members: String = config.topology().data_members().iter().map(|(id, team)| format!("{id}={team} ")).collect();
    assert_eq!(members, "B=green C=green D=pink E=pink F=pink ");
    assert_eq!(Some(config.team_ranges()[&"pink".into()]), config.teams[&"pink".into()].range);
    assert_eq!(config.process(&"E".into()).unwrap().role, Role::TeamLeader);
    assert!(config.process(&"X".into()).is_none());
}

#[test]
fn team_without_date_range_is_only_billed() {
    let parse_with_team =
        |team: &str| Config::parse(ONE_HOST.replacen(r#""teams": {"#, &format!(r#""teams": {{ {team},"#), 1), "f");
    let config = parse_with_team(r#""guests": { "weight": 3 }"#).unwrap();
    let guests = config.teams[&"guests".into()];
    assert_eq!((guests.range, guests.weight), (None, 3));
    assert_eq!(config.team_ranges().len(), 2, "the team has no date range");
    assert!(!config.warnings().iter().any(|warning| warning.contains("guests")), "the team needs no data node");
    let fingerprint = |config: &Config| Fingerprint::new(config, 1, 1, "schema");
    assert_eq!(
        fingerprint(&config),
        fingerprint(&load("one_host.json")),
        "billing-only teams may differ between hosts"
    );
    check(
        r#""teams": {"#,
        r#""teams": { "guests": { "from": "20300101" },"#,
        "teams.guests.to",
        "required key is missing",
    );
    check(
        r#""teams": {"#,
        r#""teams": { "guests": { "form": "20300101" },"#,
        "teams.guests.form",
        "did you mean from?",
    );
    let text = ONE_HOST.replacen(r#""teams": {"#, r#""teams": { "guests": {},"#, 1);
    let text_with_guest_worker = text.replacen(
        r#""id": "F", "role": "worker", "team": "pink""#,
        r#""id": "F", "role": "worker", "team": "guests""#,
        1,
    );
    let message = Config::parse(text_with_guest_worker, "f").unwrap_err().to_string();
    assert!(
        message.contains("processes.F.team: team guests has no date range; set `from` and `to` in teams.guests"),
        "{message}"
    );
}

#[test]
fn omitted_keys_have_backward_compatible_defaults() {
    let text = r#"{
        "dataset": { "name": "d", "root": "data" },
        "teams": { "t": { "from": "20200101", "to": "20200101" } },
        "processes": { "A": { "id": "A", "role": "leader", "team": "t", "host": "h", "port": 0, "neighbors": [],
                              "holds_data": true } } }"#;
    let config = Config::parse(text, "small").unwrap();
    let strategies = StrategyConfig {
        forwarding_strategy: "round_robin".into(),
        async_forwarding: false,
        chunking_strategy: "fixed".into(),
        fairness_strategy: "strict".into(),
        chunk_size: 200,
        exchange: Exchange::Auto,
    };
    let limits = Limits {
        queue_capacity: 200,
        concurrent_max: 100,
        team_concurrent_max: 60,
        result_ttl_s: 300,
        result_bytes_max: 512 << 20,
        result_disk_bytes_max: 4 << 30,
        data_bytes_max: 8 << 30,
        memory_bytes_max: 2 << 30,
        spill_bytes_max: 32 << 30,
        chunk_rows_max: 65_536,
        deadline_s: 60,
        idle_s: 30,
        threads: 0,
        explicit: ExplicitLimits::default(),
    };
    assert_eq!((&config.strategies, &config.limits), (&strategies, &limits));
    assert_eq!(
        (config.default_dataset().table.as_str(), config.default_dataset().cache.as_path()),
        ("observations", Path::new("data/.overlay"))
    );
    assert_eq!((config.replicas, config.adopt_links), (Replicas::Count(1), true));
    assert_eq!((config.leader().http_port, config.clients_insecure), (HttpPort::Default, false));
    assert_eq!((config.state_dir.as_path(), config.teams[&"t".into()].weight), (Path::new(".overlay"), 1));
    let parse_with = |key: &str| Config::parse(text.replacen('{', &format!("{{ {key},"), 1), "small").unwrap();
    assert_eq!(parse_with(r#""replicas": "all""#).replicas, Replicas::All);
    assert_eq!(parse_with(r#""limits": { "result_bytes_max": "3KiB" }"#).limits.result_bytes_max, 3072);
    assert_eq!(parse_with(r#""limits": { "result_bytes_max": 77 }"#).limits.result_bytes_max, 77);
    for (literal, bytes) in [("0", 0), (r#""0MiB""#, 0), (r#""1MiB""#, 1 << 20)] {
        let text = format!(r#""limits": {{ "result_disk_bytes_max": {literal} }}"#);
        assert_eq!(parse_with(&text).limits.result_disk_bytes_max, bytes, "{literal}");
    }
    assert_eq!(parse_with(r#""limits": { "concurrent_max": 10 }"#).limits.team_concurrent_max, 10);
    assert_eq!(parse_with(r#""limits": { "chunk_rows_max": 50 }"#).strategies.chunk_size, 50);
}

/// Asserts that `one_host.json`, with `original` replaced, has exactly one problem, at `path`, whose message contains
/// `expected`.
fn check(original: &str, replacement: &str, path: &str, expected: &str) {
    assert!(ONE_HOST.contains(original), "{original} is not in one_host.json");
    match Config::parse(ONE_HOST.replacen(original, replacement, 1), "f") {
        Err(ConfigError::Problems { problems, .. }) => {
            let messages: Vec<String> = problems.iter().map(Problem::to_string).collect();
            assert_eq!(problems.len(), 1, "{replacement}: {messages:#?}");
            assert_eq!(problems[0].path, path, "{replacement}: {messages:?}");
            assert!(messages[0].contains(expected), "{replacement}: {:?} does not contain {expected:?}", messages[0]);
        }
        other => panic!("{replacement}: {other:?}"),
    }
}

#[test]
fn spelling_of_dates_does_not_change_the_fingerprint() {
    let fingerprint =
        |text: &str| fingerprint::Fingerprint::new(&Config::parse(text, "f").unwrap(), 1, 1, "s").digest();
    let with_hyphens = ONE_HOST.replace("20200810", "2020-08-10");
    assert_ne!(with_hyphens, ONE_HOST);
    assert_eq!(fingerprint(&with_hyphens), fingerprint(ONE_HOST));
}

#[test]
fn reports_unknown_missing_and_duplicate_keys_by_path() {
    check(
        r#""forwarding_strategy""#,
        r#""forwading_strategy""#,
        "strategies.forwading_strategy",
        "did you mean forwarding_strategy?",
    );
    check(r#""replicas""#, r#""replica""#, "replica", "unknown key; did you mean replicas?");
    check(r#""weight": 1"#, r#""wait": 1"#, "teams.green.wait", "unknown key");
    check(r#""threads""#, r#""zzz""#, "limits.zzz", "unknown key; the valid names are queue_capacity, ");
    check(r#""table""#, r#""Table""#, "dataset.Table", "did you mean table?");
    check(
        r#""port": 60053,"#,
        r#""port": 60053, "holds_dat": true,"#,
        "processes.C.holds_dat",
        "did you mean holds_data?",
    );
    check(r#""id": "C", "#, "", "processes.C.id", "required key is missing");
    check(r#""role": "worker", "#, "", "processes.C.role", "required key is missing");
    check(r#""team": "green", "#, "", "processes.A.team", "required key is missing");
    check(r#""host": "127.0.0.1", "#, "", "processes.A.host", "required key is missing");
    check(r#""port": 60051, "#, "", "processes.A.port", "required key is missing");
    check(r#", "neighbors": ["B", "E"]"#, "", "processes.A.neighbors", "required key is missing");
    check(r#""name": "2020-fire","#, "", "dataset.name", "required key is missing");
    check(r#""root": "../datasets/2020-fire","#, "", "dataset.root", "required key is missing");
    check(r#""from": "20200810", "#, "", "teams.green.from", "required key is missing");
    check(r#""threads": 0"#, r#""threads": 0, "threads": 1"#, "limits.threads", "duplicate key");
    check(r#""replicas": 2"#, r#""replicas": 2, "replicas": 1"#, "replicas", "duplicate key");
}

#[test]
fn reports_invalid_values_with_remedy() {
    check(
        r#""forwarding_strategy": "parallel""#,
        r#""forwarding_strategy": "paralel""#,
        "strategies.forwarding_strategy",
        r#"one of round_robin, parallel, capacity (got "paralel"); did you mean parallel?"#,
    );
    check(r#""adaptive""#, r#""adaptiv""#, "strategies.chunking_strategy", "did you mean adaptive?");
    check(
        r#""fair_queue""#,
        "7",
        "strategies.fairness_strategy",
        "must be one of strict, weighted, hybrid, fair_queue, fifo (got 7)",
    );
    check(
        r#""async_forwarding": true"#,
        r#""async_forwarding": "true""#,
        "strategies.async_forwarding",
        "without quotes",
    );
    check(r#""chunk_size": 200"#, r#""chunk_size": 0"#, "strategies.chunk_size", "from 1 to 65536 (got 0)");
    check(r#""chunk_size": 200"#, r#""chunk_size": 65537"#, "strategies.chunk_size", "(got 65537)");
    check(r#""chunk_size": 200"#, r#""chunk_size": 1.5"#, "strategies.chunk_size", "(got 1.5)");
    check(r#""chunk_size": 200"#, r#""chunk_size": "200""#, "strategies.chunk_size", "without quotes");
    check(r#""chunk_rows_max": 65536"#, r#""chunk_rows_max": 100"#, "strategies.chunk_size", "from 1 to 100 (got 200)");
    check(r#""chunk_rows_max": 65536"#, r#""chunk_rows_max": 0"#, "limits.chunk_rows_max", "(got 0)");
    check(r#""queue_capacity": 200"#, r#""queue_capacity": 0"#, "limits.queue_capacity", "(got 0)");
    check(r#""queue_capacity": 200"#, r#""queue_capacity": -1"#, "limits.queue_capacity", "(got -1)");
    check(r#""concurrent_max": 100"#, r#""concurrent_max": 50"#, "limits.team_concurrent_max", "from 1 to 50 (got 60)");
    check(r#""team_concurrent_max": 60"#, r#""team_concurrent_max": 101"#, "limits.team_concurrent_max", "(got 101)");
    check(r#""result_ttl_s": 300"#, r#""result_ttl_s": null"#, "limits.result_ttl_s", "(got null)");
    check(r#""deadline_s": 60"#, r#""deadline_s": 99999999999999999999999"#, "limits.deadline_s", "from 1 to 86400");
    for (key, literal, expected) in [
        ("result_bytes_max", r#""512MB""#, r#"(got "512MB"); for example 1048576, "512MiB""#),
        ("result_bytes_max", r#""-1MiB""#, "a number of bytes"),
        ("data_bytes_max", r#""99999999999999999GiB""#, "a number of bytes"),
        ("memory_bytes_max", "0", "(got 0)"),
    ] {
        check(r#""idle_s": 30"#, &format!(r#""{key}": {literal}"#), &format!("limits.{key}"), expected);
    }
    check(r#""replicas": 2"#, r#""replicas": 0"#, "replicas", r#"or "all" (got 0)"#);
    check(r#""replicas": 2"#, r#""replicas": "some""#, "replicas", r#"(got "some")"#);
    check(r#""adopt_links": true"#, r#""adopt_links": 1"#, "adopt_links", "true or false (got 1)");
    let succession = |ids: &str, path, expected| {
        check(r#""adopt_links": true"#, &format!(r#""succession": [{ids}]"#), path, expected);
    };
    succession(r#""E", "G""#, "succession[1]", "unknown node G");
    succession(r#""E", "E""#, "succession[1]", "listed twice");
    succession(r#""E", "A""#, "succession[1]", "A is the leader");
    succession("5", "succession[0]", "5");
    let with_faults = r#""adopt_links": true, "faults": true"#;
    let text = ONE_HOST
        .replace(r#""adopt_links": true"#, with_faults)
        .replace(r#""host": "127.0.0.1", "port": 60053"#, r#""host": "10.0.0.1", "port": 60053"#);
    let error = Config::parse(&text, "x").expect_err("C is reachable from other hosts").to_string();
    assert!(error.contains("faults") && error.contains("C uses the non-loopback host 10.0.0.1"), "{error}");
    check(r#""state_dir": "../.overlay""#, r#""state_dir": """#, "state_dir", "a non-empty string");
    check(r#""name": "2020-fire""#, r#""name": "a/b""#, "dataset.name", r#"(got "a/b")"#);
    check(r#""observations""#, r#""Observations; drop""#, "dataset.table", "a lower-case letter");
    check(r#""20200810""#, r#""2020/08/10""#, "teams.green.from", r#"a date such as "2020-08-10" or "20200810""#);
    check(r#""20200810""#, "20200810", "teams.green.from", "(got 20200810)");
    check(r#""20200820""#, r#""20200809""#, "teams.green.to", "2020-08-09 is before 2020-08-10");
    check(r#""weight": 1"#, r#""weight": 0"#, "teams.green.weight", "(got 0)");
    check(r#""id": "A""#, r#""id": "Z""#, "processes.A.id", r#"must equal the process's key, "A" (got "Z")"#);
    check(r#""role": "leader""#, r#""role": "lead""#, "processes.A.role", "did you mean leader?");
    check(r#""port": 60051"#, r#""port": 65536"#, "processes.A.port", "(got 65536)");
    check(r#""port": 60051"#, r#""port": "60051""#, "processes.A.port", "without quotes");
    let http_port = |port: &str, expected| {
        let replacement = format!(r#""port": 60051, "http_port": {port}"#);
        check(r#""port": 60051"#, &replacement, "processes.A.http_port", expected);
    };
    http_port(r#""on""#, r#"from 0 to 65535, or "off" (got "on")"#);
    http_port("65536", "(got 65536)");
    http_port("60051", "A already uses the address 127.0.0.1:60051");
    check(r#""host": "127.0.0.1""#, r#""host": """#, "processes.A.host", "a non-empty string");
    check(r#""host": "127.0.0.1""#, r#""host": "http://a b""#, "processes.A.host", "a host name");
    check(r#""host": "127.0.0.1""#, r#""host": "0.0.0.0""#, "processes.A.host", "peers can connect to");
    check(r#""host": "127.0.0.1""#, r#""host": "[::]""#, "processes.A.host", "peers can connect to");
    check(r#"["B", "E"]"#, r#""B""#, "processes.A.neighbors", "must be a list");
    check(r#"["B", "E"]"#, r#"["B", 5]"#, "processes.A.neighbors[1]", "(got 5)");
    check(
        r#""pink": { "from": "20200821", "to": "20200924", "weight": 1 }"#,
        r#""pink": []"#,
        "teams.pink",
        "must be an object, { … } (got a list)",
    );
}

#[test]
fn map_needs_one_source_with_a_fixed_host() {
    for (source, path, expected) in [
        (r#""tile_url": "https://{s}.example.org/{z}/{x}/{y}.png","#, "map.tile_url", "a fixed host"),
        (r#""tile_url": "https://example.org; script-src */{z}/{x}/{y}","#, "map.tile_url", "a fixed host"),
        (r#""tile_url": "https://example.org/tile.png","#, "map.tile_url", "{z}, {x} and {y}"),
        (r#""pmtiles": "cluster.key","#, "map.pmtiles", "ends in .pmtiles"),
        ("", "map", "exactly one of"),
    ] {
        check(r#""teams":"#, &format!(r#""map": {{ {source} "attribution": "a" }}, "teams":"#), path, expected);
    }
}

#[test]
fn acme_needs_a_name_a_fixed_port_and_tls() {
    for (port, acme, path, expected) in [
        (8443, r#""host": "192.0.2.1""#, "processes.A.acme.host", "not an IP address"),
        (8443, r#""host": "a.org", "email": "ana""#, "processes.A.acme.email", "an e-mail address"),
        (8443, r#""host": "a.org", "directory": "http://b.org""#, "processes.A.acme.directory", "https://"),
        (0, r#""host": "a.org""#, "processes.A.acme", "a fixed http_port"),
        (8443, r#""host": "a.org""#, "processes.A.acme", "needs TLS"),
    ] {
        let host = r#""host": "127.0.0.1""#;
        check(host, &format!(r#"{host}, "http_port": {port}, "acme": {{ {acme} }}"#), path, expected);
    }
}

#[test]
fn http_can_use_dedicated_port() {
    for (port, expected) in [(60051, Some(61051)), (64535, Some(65535)), (64536, None), (59052, None)] {
        let config = Config::parse(ONE_HOST.replacen("60051", &port.to_string(), 1), "f").unwrap();
        assert_eq!(config.default_http_port(config.leader()), expected, "gRPC port {port}; B uses 60052");
    }
    for (literal, expected) in [("8080", HttpPort::Fixed(8080)), ("0", HttpPort::Fixed(0)), (r#""off""#, HttpPort::Off)]
    {
        let text = ONE_HOST.replacen(r#""port": 60051"#, &format!(r#""port": 60051, "http_port": {literal}"#), 1);
        assert_eq!(Config::parse(text, "f").unwrap().leader().http_port, expected, "{literal}");
    }
}

#[test]
fn accepts_ipv6_host_with_or_without_brackets() {
    for literal in ["[fd00::7]", "fd00::7"] {
        let text = ONE_HOST.replacen(r#""host": "127.0.0.1""#, &format!(r#""host": "{literal}""#), 1);
        let config = Config::parse(text, "f").unwrap();
        let leader = config.leader();
        assert_eq!(join_host_port(&leader.host, leader.port), "[fd00::7]:60051");
    }
}

#[test]
fn reports_each_inconsistency_once() {
    check(r#""from": "20200821""#, r#""from": "20200820""#, "teams.pink", "overlaps that of team green");
    check(r#""role": "leader""#, r#""role": "worker""#, "processes", "no node has the role leader");
    check(
        r#""role": "team_leader", "team": "green""#,
        r#""role": "leader", "team": "green", "holds_data": true"#,
        "processes.B.role",
        "A is already the leader",
    );
    check(
        r#""role": "worker", "team": "green""#,
        r#""role": "team_leader", "team": "green""#,
        "processes.C.role",
        "B is already the team leader of green",
    );
    check(
        r#""role": "worker", "team": "green""#,
        r#""role": "worker", "team": "gren""#,
        "processes.C.team",
        "unknown team gren; did you mean green?",
    );
    check(
        r#""teams": {"#,
        r#""teams": { "red": { "from": "20210101", "to": "20210101" },"#,
        "teams.red",
        "no node of the team stores data",
    );
    check(r#""port": 60052"#, r#""port": 60051"#, "processes.B.port", "A already uses the address 127.0.0.1:60051");
    check(r#"["B", "E"]"#, r#"["B", "E", "A"]"#, "processes.A.neighbors[2]", "cannot be its own neighbor");
    check(r#"["B", "E"]"#, r#"["B", "E", "B"]"#, "processes.A.neighbors[2]", "B is listed twice");
    check(r#"["B", "E"]"#, r#"["B", "E", "X"]"#, "processes.A.neighbors[2]", "unknown node X");
    check(
        r#"["B", "E"]"#,
        r#"["B", "E", "F"]"#,
        "processes.A.neighbors[2]",
        r#"F does not list A as a neighbor; links must be listed at both ends, so add "A" to processes.F.neighbors"#,
    );
    check(r#"["B", "E"]"#, r#"["B"]"#, "processes.E.neighbors[0]", "A does not list E");
}

#[test]
fn reports_all_problems_together() {
    let broken = ONE_HOST
        .replace(r#""parallel""#, r#""paralel""#)
        .replace(r#""port": 60051"#, r#""port": 0.5"#)
        .replace(r#""threads": 0"#, r#""threads": 0, "thread": 1"#)
        .replace(r#"["E"]"#, "[]")
        .replace(r#"["A", "F", "D"]"#, r#"["A", "D"]"#);
    let error = Config::parse(&broken, "configs/x.json").unwrap_err();
    let paths: Vec<&str> = error.problems().iter().map(|problem| problem.path.as_str()).collect();
    assert_eq!(paths, ["limits.thread", "strategies.forwarding_strategy", "processes.A.port", "processes"]);
    let text = error.to_string();
    assert!(
        text.starts_with("configs/x.json: 4 problems\n  limits.thread: unknown key; did you mean threads?"),
        "{text}"
    );
    assert!(text.contains("disconnected groups: A B C D E | F"), "{text}");
    let case_conflict = ONE_HOST.replace(r#""C""#, r#""b""#);
    let error = Config::parse(&case_conflict, "f").unwrap_err().to_string();
    assert!(error.contains("processes.b: differs from B only in case"), "{error}");
    let reserved_name_error = Config::parse(ONE_HOST.replace(r#""green""#, r#""none""#), "f").unwrap_err();
    assert!(
        reserved_name_error
            .to_string()
            .ends_with("teams.none: the team name none is reserved for queries without a team; choose another name"),
        "{reserved_name_error}"
    );
}

#[test]
fn reports_syntax_errors_with_position() {
    let check = |text: &[u8], expected: &str| {
        let error = Config::parse(text, "f").unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error:?} does not start with {expected:?}");
    };
    check(b"", "f:1:1: the file is empty");
    check(b" \n\t ", "f:1:1: the file is empty");
    check(b"[]", "f: 1 problem\n  (the file): must be an object, { … } (got a list)");
    check(b"7", "f: 1 problem\n  (the file)");
    check(b"{", "f:1:1: EOF while parsing");
    check(b"{}\n{}", "f:2:1: trailing characters");
    check(b"{\n \"a\": 1,,\n}", "f:3:1: trailing comma");
    check(b"{} /* without end", "f:1:4: trailing characters");
    check(b"{\"a\":\n\"\xff\"}", "f:2:2: invalid UTF-8");
    check(b"\xef\xbb\xbf{}", "f: 2 problems");
    check("[".repeat(10_000).as_bytes(), "f:1:128: recursion limit exceeded");
    check(&vec![b' '; (FILE_BYTES_MAX + 1) as usize], "configuration file f exceeds the limit of 1048576 bytes");
    let missing = Config::load(Path::new("no/such/file.json")).unwrap_err().to_string();
    assert_eq!(missing, "cannot read configuration file no/such/file.json");
}

#[test]
fn accepts_comments_and_trailing_comma() {
    let root = ONE_HOST.replacen("../datasets/2020-fire", "data//*2020*/#1", 1);
    let commented = format!("// my cluster\n{}, # the end\n}}", root.trim_end().strip_suffix('}').unwrap().trim_end());
    let config = Config::parse(commented, "f").unwrap();
    assert_eq!(config.default_dataset().root, Path::new("data//*2020*/#1"));
}

#[test]
fn corrupt_file_never_panics() {
    for seed in 0..3_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut bytes = ONE_HOST.as_bytes().to_vec();
        for _ in 0..random.usize(1..6) {
            if bytes.is_empty() {
                break;
            }
            let position = random.usize(..bytes.len());
            match random.u8(..4) {
                0 => bytes[position] = random.u8(..),
                1 => drop(bytes.remove(position)),
                2 => bytes.insert(position, *random.choice(b"{}[]\":,0-9e").expect("it is not empty")),
                _ => bytes.truncate(position),
            }
        }
        let result = std::panic::catch_unwind(|| match Config::parse(&bytes, "f") {
            Ok(config) => drop((config.leader().id.clone(), config.warnings(), config.links())),
            Err(error) => assert!(!error.to_string().is_empty()),
        });
        assert!(result.is_ok(), "seed {seed}");
    }
}

#[test]
fn warns_about_suspicious_settings() {
    let warnings = |original: &str, replacement: &str| {
        Config::parse(ONE_HOST.replacen(original, replacement, 1), "f").unwrap().warnings().join("\n")
    };
    assert_eq!(
        warnings(r#""async_forwarding": true"#, r#""async_forwarding": false"#),
        "strategies.async_forwarding: false has no effect with parallel"
    );
    assert_eq!(
        warnings(r#""replicas": 2"#, r#""replicas": 3"#),
        "replicas: 3 exceeds the number of data nodes in team green (2)"
    );
    assert_eq!(warnings(r#""replicas": 2"#, r#""replicas": "all""#), "");
    let other_host_warnings = warnings(r#""host": "127.0.0.1", "port": 60051"#, r#""host": "10.0.0.1", "port": 0"#);
    assert!(other_host_warnings.starts_with("processes.A.port: B is on another host"), "{other_host_warnings}");
    let insecure = r#""replicas": 2, "clients_insecure": true"#;
    assert_eq!(warnings(r#""replicas": 2"#, insecure), "", "other hosts cannot reach 127.0.0.1");
    let text = ONE_HOST.replace(r#""replicas": 2"#, insecure).replace("127.0.0.1", "10.0.0.1");
    assert!(
        Config::parse(text, "f")
            .unwrap()
            .warnings()
            .join("\n")
            .starts_with("clients_insecure: any host that can reach")
    );
}

#[test]
fn accepts_lessons_as_the_earlier_name_of_faults() {
    let text = ONE_HOST.replace(r#""adopt_links": true"#, r#""adopt_links": true, "lessons": true"#);
    assert!(Config::parse(&text, "x").expect("the key is known").faults);
}

/// Returns the text that the only problem of a file tells the user to paste.
fn proposed_text(file: &str) -> String {
    let error = Config::parse(file, "f").unwrap_err();
    assert_eq!(error.problems().len(), 1, "{error}");
    let message = error.to_string();
    message[message.find(r#""teams":"#).expect("the error proposes teams")..].to_owned()
}

#[test]
fn earlier_form_works_with_the_proposed_teams() {
    let paste = |file: &str| {
        let completed = file.replace(r#""processes""#, &format!(r#"{} "processes""#, proposed_text(file)));
        Config::parse(completed, "f").unwrap_or_else(|error| panic!("{error}"))
    };
    let shipped: serde_json::Value = serde_json::from_str(ONE_HOST).unwrap();
    let with_strategies = serde_json::json!({ "strategies": shipped["strategies"], "processes": shipped["processes"] });
    let mut only_processes = serde_json::json!({ "processes": shipped["processes"] });
    for file in [&with_strategies, &only_processes] {
        assert_eq!(paste(&file.to_string()).team_ranges(), load("one_host.json").team_ranges());
    }
    only_processes["processes"]["F"]["team"] = serde_json::json!("blue");
    assert_eq!(paste(&only_processes.to_string()).team_ranges().len(), 3);
}

#[test]
fn earlier_form_works_with_the_proposed_processes() {
    let file = r#"{ "processes": {
        "B": { "host": "127.0.0.1", "port": 50052, "connections": ["C", "D"], "data_subset": "1" },
        "A": { "host": "127.0.0.1", "port": 50051, "connections": ["B"] },
        "C": { "host": "127.0.0.1", "port": 50053, "connections": ["E"], "data_subset": "2" },
        "D": { "host": "127.0.0.1", "port": 50054, "connections": ["E"], "data_subset": "3" },
        "E": { "host": "127.0.0.1", "port": 50055, "connections": [], "data_subset": "4" } } }"#;
    let config = Config::parse(format!("{{ {} }}", proposed_text(file)), "f").unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(links(&config), "A-B B-C B-D C-E D-E");
    assert_eq!(processes(&config)[0], "A leader all 127.0.0.1:50051");
}
