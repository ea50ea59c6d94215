//! Builds the components that write tables and keep their replicas, and spawns their tasks.

use std::sync::Arc;

use futures::FutureExt;
use overlay_engine::exchange::scan_relay::ScanRelay;
use overlay_storage::log::LogStore;
use tokio::sync::mpsc::UnboundedReceiver;

use super::foundation::Foundation;
use super::links::Links;
use super::{Tasks, startup_error};
use crate::NodeError;
use crate::query::runner::QueryRunner;
use crate::replicas::garbage::GarbageCollector;
use crate::replicas::logs::LogReplicas;
use crate::replicas::placement_follower;
use crate::replicas::summaries::Summarizer;
use crate::replicas::{ReplicaTransfers, expire_uploads, maintain_replicas, transfer_slots};
use crate::write::entry::tables::TableApi;
use crate::write::live::LiveTables;
use crate::write::maintenance::compaction::compact_tables;
use crate::write::maintenance::history::expire_histories;
use crate::write::maintenance::reconciler::Reconciler;
use crate::write::maintenance::retention::apply_retention;
use crate::write::queues::{Queue, Queues};
use crate::write::writer::TableWriter;

/// The components that store and change tables.
pub struct Tables {
    pub transfers: Arc<ReplicaTransfers>,
    pub logs: Arc<LogReplicas>,
    pub writer: Arc<TableWriter>,
    pub reconciler: Arc<Reconciler>,
    pub api: Arc<TableApi>,
    pub live: Arc<LiveTables>,
}

impl Tables {
    /// Opens the write-ahead logs, and gives `runner` the writer that executes its statements.
    pub fn open(
        foundation: &Foundation,
        links: &Links,
        runner: &QueryRunner,
        queues: Arc<Queues>,
    ) -> Result<Tables, NodeError> {
        let Foundation { environment, node, data, uploads, .. } = foundation;
        let transfers = Arc::new(ReplicaTransfers {
            node: Arc::clone(node),
            links: Arc::clone(&links.peers),
            data: data.clone(),
            uploads: Arc::clone(uploads),
            pool: runner.pool().clone(),
            threads: environment.threads,
            peer_transfers: transfer_slots(),
            client_transfers: transfer_slots(),
            outgoing: Default::default(),
        });
        let log_store = LogStore::open(node.membership.state_dir().wal_dir(), &environment.disk);
        let logs = Arc::new(LogReplicas {
            node: Arc::clone(node),
            links: Arc::clone(&links.peers),
            store: Arc::new(log_store.map_err(|error| startup_error(&error))?),
            threads: environment.threads,
            appends: Arc::default(),
        });
        let extension = runner.planner.inner().extension().clone();
        let writer = Arc::new(TableWriter::new(
            Arc::clone(&transfers),
            Arc::clone(&logs),
            queues,
            Arc::clone(&runner.billing),
            extension,
        ));
        let reconciler = Arc::new(Reconciler::new(Arc::clone(&writer)));
        let api = Arc::new(TableApi::new(Arc::clone(&writer), Arc::clone(&reconciler), links.dialer.clone()));
        runner.tables.get_or_init(|| Arc::clone(&api));
        let loader = runner.planner.create_loader(Arc::clone(&writer));
        let live = Arc::new(LiveTables::new(loader, Arc::clone(&reconciler), Arc::clone(&runner.planner.tails)));
        Ok(Tables { transfers, logs, writer, reconciler, api, live })
    }

    /// Spawns the tasks that change tables without a request.
    pub fn spawn_maintenance(&self, tasks: &mut Tasks) {
        tasks.spawn(apply_retention(Arc::clone(&self.writer)).map(|never| match never {}));
        tasks.spawn(expire_histories(Arc::clone(&self.writer)).map(|never| match never {}));
        tasks.spawn(Arc::clone(&self.reconciler).run().map(|never| match never {}));
        tasks.spawn(compact_tables(Arc::clone(&self.writer)).map(|never| match never {}));
    }

    /// Spawns the tasks that commit small writes, delete unused files, and load, repair and summarize replicas.
    pub fn spawn_storage_tasks(
        self,
        tasks: &mut Tasks,
        relay: &ScanRelay,
        new_queues: UnboundedReceiver<Queue>,
        garbage: GarbageCollector,
    ) {
        let Tables { transfers, live, writer, .. } = self;
        let store = &relay.store;
        let summarizer = Summarizer {
            membership: Arc::clone(&transfers.node.membership),
            store: Arc::clone(store),
            summaries: Arc::clone(&relay.summaries),
            billing: Arc::clone(&writer.billing),
            threads: transfers.threads,
        };
        let replicas = transfers.data.as_ref().map(|data| Arc::clone(data.replicas()));
        tasks.spawn(summarizer.run(replicas).map(|never| match never {}));
        tasks.spawn(live.run(new_queues).map(|never| match never {}));
        tasks.spawn(garbage.run(Arc::clone(store), transfers.threads).map(|never| match never {}));
        tasks.spawn(expire_uploads(Arc::clone(&transfers)).map(|never| match never {}));
        if let Some(data) = transfers.data.clone() {
            let loader =
                placement_follower::follow_placement(Arc::clone(&transfers), Arc::clone(store), Arc::clone(&data));
            tasks.spawn(async move { Ok(loader.await.map(|never| match never {})?) });
            tasks.spawn(maintain_replicas(transfers, Arc::clone(store), data).map(|never| match never {}));
        }
    }
}
