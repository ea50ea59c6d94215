//! Overlay: a columnar analytics engine behind an overlay network.
//!
//! # The map
//!
//! `overlay-ingest` (the other package, which this one imports and never the other way round) turns a tree of hourly
//! CSV files into immutable partitions, one a UTC day, sorted by parameter, site and hour, and cut into zones of 8,192
//! rows. Every node is the same program. It holds some partitions of its team's dates as Arrow, scans them, and speaks
//! gRPC with its neighbours on a configured graph. A client asks the Leader, which admits the query, plans it, assigns
//! every partition to exactly one live holder and a path to it, and delivers the answer in chunks.
//!
//! # The rooms
//!
//! | room | what is in it | and not |
//! |---|---|---|
//! | [`overlay_core::api`] | the words of requests, answers, failures and status | anything that acts |
//! | [`overlay_columnar`] | encodings of columns and of rows on their way: dictionary, run-end, frame of reference, Arrow IPC, JSON | who wants them |
//! | [`overlay_cluster::liveness`] | who is alive: the failure detector, and what a member is by it and by its links | sockets, and what follows from a death |
//! | [`overlay_cluster::routing`] | who is in the overlay, who holds what, which way leads there | connections |
//! | [`overlay_cluster::datasets`] | data sets that are added while the overlay runs: how changes on all sides come together | their files |
//! | [`overlay_scheduler`] | cores and memory: the CPU scheduler, admission, fairness, reservations, cancel | what is computed |
//! | [`overlay_engine`] | `storage` of partitions, `scan` of their zones, in memory or from files, `aggregation` of what these give, `exchange` with other nodes, `planning` of queries, `functions` of plans | who may start |
//! | [`delivery`] | results: how they are cut into chunks, kept, spilled to disk and evicted | how bytes travel |
//! | [`leader`] | what there is to be asked for, every query from its arrival to its end, whether the answer is whole | how it is computed |
//! | [`overlay_transport`] | the wire: gRPC, messages and whether they can be (`convert_*`), connections with their sockets, buffers and limits | what they mean |
//! | [`node`] | a process: its start and end, the data on its host, its folder with lock and state, its neighbours, queries of a Leader | decisions |
//! | [`frontend`] | other protocols, turned into the calls of our own clients: `http`, `flight_sql` | who may start, and what rows there are |
//! | [`overlay_client`] | asks a Leader, and comes back when it was refused | the terminal |
//! | [`cli`] | the program: a file for each command, output, `demo`, `doctor`, and what `overlay bench` sends | figures of loads: package `bench` |
//! | [`config`] | the configuration: read, checked, compared by fingerprint | |
//!
//! [`overlay_core::time_zone`] names a session's time zone; `engine::planning::sql::session_time` applies it to a plan.
//!
//! All of them tell time in [`overlay_core::moment`]s. No two of them import each other; a test holds the whole table of who sees
//! whom (`tests/it/imports.rs`), and that no more than three files use each other in a circle.
//!
//! Three more packages stand below this one and know nothing of it: `ingest`, from CSV to partitions, `host`, the folder
//! and the memory that processes of one host share, and `bench`, what load tests are made of.
//!
//! # The journey of a query
//!
//! 1. [`rpc::server`] turns the message into an [`overlay_core::api::request::QuerySpec`]; `node::query_service`, which every
//!    front end calls, checks what can be judged unparsed and offers it to [`overlay_scheduler::admission`], which queues it,
//!    starts it, or sheds it. A node that does not lead asks the Leader instead (`node::forwarded_queries`).
//! 2. Its task (`node::query_runner`) pins the [`leader::catalog_snapshot`] and plans with [`overlay_engine::planning::session`]: a
//!    range query is a small logical plan, SQL passes [`overlay_engine::planning::sql_policy`] first, and
//!    [`overlay_engine::planning::sql`] writes out what DataFusion would answer otherwise than SQL means. Both end in leaves,
//!    [`overlay_engine::planning::leaf`], with what could be pruned left out; what is asked most gets there by the fast path of
//!    [`overlay_engine::planning::fast_path`], and SQL that was asked before by [`overlay_engine::planning::plan_cache`].
//! 3. A leaf's [`overlay_engine::exchange::leaf_reader`] makes an assignment ([`overlay_cluster::routing::assignment`]) and runs it on this
//!    node's [`overlay_engine::exchange::scan_relay`]: own partitions from the [`overlay_engine::storage::store`], in memory or on
//!    disk, the others by `Scan` to the next hop, which does the same. Zones are decided by their bounds (zone maps),
//!    counted from an index, compared, or left to DataFusion ([`overlay_engine::scan`]). Where the plan groups the rows or
//!    wants the first of an order, a zone gives that instead ([`overlay_engine::message::PartialStage`]), and nodes on the way make
//!    one of the groups that come by (`engine::exchange::state_merge`). Where there would be nearly as many groups as
//!    rows, rows travel ([`overlay_engine::planning::aggregate_pushdown`]), as they do for joins and windows. Which of these it is,
//!    the [`overlay_engine::planning::exchange_strategy`] decides.
//! 4. Zones come back packed ([`overlay_columnar::encoding::row_block`]), several in one block, and stay so unless somebody
//!    looks at rows; each is taken once ([`overlay_engine::exchange::zone_deduplication`]); what is missing is asked for again, from
//!    another holder or over another path (failover); what stays missing is a failure, or with `allow_partial` a named
//!    gap.
//! 5. Rows go into the [`delivery::store`], beyond its memory onto disk ([`delivery::spill`]), and leave it as chunks
//!    ([`overlay_scheduler::chunking`], [`overlay_columnar::encoding`]), none larger than any client takes
//!    ([`overlay_columnar::encoding::size`]).
//! 6. [`leader::coverage_check`] judges whether every partition is accounted for; only then the last chunk and the footer go
//!    out, which also names the days that the data set has and no team ([`leader::unassigned_days`]).
//!
//! Everything that computes for a query is scheduled: zones, plans, what plans compute ([`overlay_engine::execution::scheduled_plan`])
//! and chunks wait for [`overlay_scheduler::cpu_scheduler`], which divides a node's cores among teams, their clients and their
//! queries; what it all cost, refusals among it, goes to the account of [`overlay_scheduler::fairness`]. SQL is planned and
//! computed on threads of its own (`node::sql_threads`), so that none of it keeps range queries waiting, and the memory
//! of the process has one account beside those of its parts (`node::memory`).
//!
//! Within a host, connections are Unix sockets (`transport::unix_sockets`). Where the configuration has a `host_cache`, a
//! journey may be shorter: a holder sends what the same scan gave before (`engine::exchange::scan_cache`), the Leader goes
//! from step 1 to step 5 (`node::answer_cache`), or the client reads the answer where it lies (`client::host_answers`).
//!
//! Replies carry how busy their nodes are ([`overlay_cluster::routing::live_load`]), so that the next assignment may go by it, and how
//! many queries run at the same time.
//!
//! Meanwhile members probe each other with datagrams ([`overlay_cluster::liveness::failure_detector`], `node::probing`). Over the links
//! each announces what it knows, holds and hears, whenever that changes ([`overlay_cluster::routing::announcements`],
//! `node::membership`). The Leader places partitions on the members of their team
//! ([`overlay_cluster::routing::placement`]), again once one is gone for good; each node loads its own (`node::loading`), and keeps a
//! copy of them that it starts from and hands to others (`node::copies`). A node that is cut off from the Leader makes
//! a link of its own for the time being ([`overlay_cluster::routing::adoption`], `node::adopted`). Who leads each node finds out for
//! itself ([`overlay_cluster::routing::succession`]). A data set that is ingested again is taken over by the nodes while they run
//! (`node::dataset_reload`), and queries wait until they agree (`node::settling`). Every request is checked against
//! one deny-by-default table ([`overlay_transport::access_policy`]); calls that change state need the [`overlay_transport::cluster_key`].
//!
//! More nodes may join while it runs ([`overlay_cluster::routing::member_table`], `node::joining`): every node has them in its topology. Each
//! publishes its own address, and stops if another process has its id (`node::identity`). A member is removed after
//! others have confirmed its partitions (`node::leaving`), and deletes only replicas that it saw elsewhere
//! ([`node::membership::retirement`]). A node without a configuration file joins others or begins an overlay of its own, and writes down
//! what it made up (`cli::unconfigured`).
//!
//! The Leader executes dataset writes (`node::datasets`). It merges the uploads (`node::uploads`) by row key, waits for
//! their replicas, and commits a change of the replicated [`overlay_cluster::datasets::catalog`] in two rounds. A node serves neither
//! queries nor writes before it has caught up with the members that it can reach (`node::membership::synchronization`).
//! `docs/consistency.md` states the guarantees. The Leader's [`leader::catalog_snapshot`] lists added datasets after configured ones.
//!
//! A query that was refused comes back when the Leader said, within its time (`client::retry`), and an answer whose
//! Leader dies in the middle of it is gone on with by the next one (`client::handed_out`). `overlay bench` and
//! `overlay test` ([`cli`]) ask a running overlay from outside, as clients do, and say what its promises come to.
//!
//! # Words
//!
//! | term | what it means here | file |
//! |---|---|---|
//! | admission control | who may start, who waits, who is sent away | `scheduling/admission/mod.rs` |
//! | allow-list | the plan nodes and functions that a statement may have, at holders too | `engine/planning/allow_list.rs` |
//! | assignment | which holder scans which partition for one query | `routing/assignment.rs` |
//! | backlog | queries of a flow that wait, and work on its answers, which may linger a moment once it is done | `scheduling/fairness/account.rs` |
//! | backpressure | a reader that stops holds up its own stream, by windows and one message ahead | `transport/mod.rs` |
//! | catalog | the manifests of all data sets | `leader/catalog.rs` |
//! | copy | a partition's file in the folder of a node that holds it | `overlay_ingest::copies` |
//! | coverage | what became of every partition of a query | `engine/exchange/coverage.rs` |
//! | dictionary encoding | distinct values in order, and a code for each row | `columnar/dictionary_column.rs` |
//! | exactly once | each zone enters an answer once, whoever sends it | `engine/exchange/acceptance.rs` |
//! | exchange | rows from holders to the reader, over the links of the overlay | `engine/exchange/scan_relay.rs` |
//! | failover | what did not come is asked for elsewhere | `engine/exchange/leaf_reader/mod.rs` |
//! | failure detector, SWIM | probes, suspicion and its refutation | `cluster/failure_detector.rs` |
//! | flow | a team, or all who name none: what gets a share | `scheduling/share.rs` |
//! | frame of reference | numbers as small differences from a base | `columnar/encoding/row_block/numbers.rs` |
//! | incarnation | the number of a node's start, so that old words do not count | `routing/announcements.rs` |
//! | journal | a snapshot followed by a log of changes; stores the catalog, the manifest and the placement | `node/journal.rs` |
//! | leaf | the plan node that reads observations | `engine/planning/leaf.rs` |
//! | link state | announcements, passed on by everybody; by their digest neighbours find what got lost (anti-entropy) | `routing/announcements.rs` |
//! | manifest | the partitions that there are of a data set, of one version | `leader/manifest.rs` |
//! | partition | the rows of one UTC day | `overlay_ingest::partition` |
//! | partial aggregate | what a zone gives instead of rows, where only groups are wanted | `engine/aggregation/mod.rs` |
//! | placement | which node holds which partition | `routing/placement.rs` |
//! | pre-aggregate | a zone's totals by parameter, kept beside it | `engine/storage/pre_aggregates.rs` |
//! | predicate pushdown | conditions travel to where the rows are | `engine/wire_predicate.rs` |
//! | proposal | a change that is replicated but not yet committed | `datasets/catalog.rs` |
//! | receipt | the stored outcome of a write, by which a retry is recognised | `datasets/entry.rs` |
//! | registry of queries | every query from its arrival to its end | `leader/query_registry/mod.rs` |
//! | repair | a partition gets a new holder in place of one that is gone | `routing/placement.rs` |
//! | reservation | memory that a query is going to need | `scheduling/result_reservations.rs` |
//! | retry budget | how often a client comes back | `client/retry.rs` |
//! | run-end encoding | a value, and up to which row it stands | `columnar/zone_rows/mod.rs` |
//! | scheduler | whose work a node does next: start-time fair queueing | `scheduling/cpu_scheduler/mod.rs` |
//! | sequence lock | how the directory of the host's cache is read without waiting | `overlay_host::slots` |
//! | short-circuit evaluation | a condition guards the ones beside it | `engine/scan/guarded.rs` |
//! | single flight | what many ask at once runs once | `node/host_cache.rs` |
//! | sliding-window aggregation | what a window that moves comes to | `engine/functions/moving.rs` |
//! | spare result | one of which all parts were sent: kept like a cache entry, and the first to go | `delivery/store/mod.rs` |
//! | spill | rows of results that wait on disk | `delivery/spool.rs` |
//! | succession | who leads while others are away | `routing/succession.rs` |
//! | term | a period in which a node has neither restarted, paused nor taken over as Leader | `node/membership/synchronization.rs` |
//! | top-k | the first rows of an order, of each zone | `engine/scan/zone_stage.rs` |
//! | tombstone | the trace of a removed data set, so that older words do not bring it back | `datasets/entry.rs` |
//! | topology | who is in the overlay, as what, and which links there should be | `routing/topology.rs` |
//! | version vector | which changes a state has seen, by who made them | `datasets/version_vector.rs` |
//! | zone | 8,192 rows of a partition: what is scanned, accepted and asked for again | `engine/storage/zone.rs` |
//! | zone map | the bounds of the columns of a zone, by which it is skipped | `engine/storage/statistics.rs` |
//!
//! # Which of the two
//!
//! Files that are easily taken for each other:
//!
//! | about | files |
//! |---|---|
//! | caches | ingest's is the Parquet files of a data set; `engine/planning/plan_cache.rs` has plans; `front/http/kept_answers.rs` has results for byte ranges; the host's (`node/host_cache.rs`) has answers and scans, for all its processes |
//! | catalogs | `datasets/catalog.rs` is what was added, the same on every node; `leader/catalog.rs` is all that can be asked now, with who knows of it |
//! | data of a host | `node/data_source.rs` finds where rows come from, `node/data.rs` knows which partitions there are of a data set, `node/host_data.rs` has all data sets and the node's own copies, `node/load.rs` reads them, `node/loading.rs` follows the placement, `node/local.rs` answers `--local` |
//! | what is known of a partition | `routing/known.rs` at the node that has its files, `leader/manifest.rs` for queries, made by `node/membership/placing.rs` whenever what is known changes; ingest's `manifest.rs` is the cache's list of files |
//! | Parquet | ingest's `parquet_file.rs` writes and checks it, `partition_file.rs` reads it in pieces, `engine/scan/from_file.rs` scans it where it lies, `engine/storage/on_disk.rs` is such a partition |
//! | a node | `node/start.rs` puts it together, `node/environment.rs` is what surrounds it, `node/context.rs` what it is |
//! | queries at the Leader | `node/query_service.rs` is what front ends call, `node/query_runner.rs` plans, executes and keeps, `leader/query_registry` knows each of them, `node/clients.rs` answers over gRPC |
//! | other nodes | `node/membership/` knows them, `node/links.rs` talks to them, `node/peers.rs` answers them, `node/view.rs` shows them to people |
//! | missing data | `engine/exchange/coverage.rs` for partitions that nobody could send (a gap), `leader/left_out.rs` for days that no team has |
//! | SQL written out | `engine/planning/sql/mod.rs` lists its files by their step: on the parsed statement, on the plan, on how that is carried out |
//! | connections that harm | `transport/listener.rs` wants their first words in time, `connection_limiter.rs` says how many there are, `request_bodies.rs` and `unread_answers.rs` what they hold, `bounds.rs` which numbers they may send |
//! | measuring | `cli/bench` has the load generator, `crates/devbench` the developer benchmarks, package `bench` their figures and arrivals, `benches/` what `cargo bench` runs |
//! | threads | `node/threads.rs` for scans, `node/sql_threads.rs` for SQL; whose turn it is: `scheduling/cpu_scheduler` |
//! | air quality | ingest's `air_quality.rs` has the rules, by which data are generated too; `engine/functions/air_quality.rs` gives them columns, `nowcast.rs` windows |
//! | forms of rows | `columnar/text`, `columnar/parquet_rows.rs` and `growing_dictionaries.rs` write them; `cli/output/form.rs` decides by a file's name, `front/http/rows.rs` by what was asked |
//! | broken on purpose | `cli/lessons.rs` are the commands, `node/lessons.rs` what they leave for nodes to read, `transport/disturbed.rs` connections that are cut or slow |
//! | output for people | [`cli`]; `overlay-ingest` prints its own receipt from ingest's `receipt.rs` |
//!
//! # What always holds
//!
//! - An answer that ends well counts every row of the pinned manifest once, or names what is missing.
//! - Nothing grows without a bound: queue, results, messages, scans, plans' memory, retries (`docs/bounds.md`).
//! - The rooms decide; [`node`], [`overlay_client`] and [`overlay_transport`] own tasks, timers and connections, and only [`overlay_transport`]
//!   sees the wire.
//! - No room that decides reads a clock or draws a random number: both are passed in, as are executors, connector and
//!   listener ([`node::runtime::environment`]). So a whole cluster runs in one thread, from a seed (`tests/it/simulation.rs`).
//!
//! # What is not here yet
//!
//! Joins and windows are computed at the Leader, over rows that come from everywhere. Other protocols than our own end
//! an answer in mid-read when its Leader dies; a client asks again.

#![warn(clippy::self_named_module_files)]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

// These three own clocks, tasks and threads; the others are given them.
#[allow(clippy::disallowed_methods)]
pub mod cli;
pub mod config;
pub mod delivery;
pub mod frontend;
pub mod leader;
#[allow(clippy::disallowed_methods)]
pub mod node;
pub mod rpc;
