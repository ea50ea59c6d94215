//! Computes and caches the data of public pages.
//!
//! A page has two statements: one for the present state of its sites, and one for their recent hours. The number of
//! visitors does not affect how often they run. The list of sites decides what is published, so hours are served only
//! for the sites in it.
//!
//! - `slot` decides when a cached value is replaced, and when visitors wait for that.
//! - `sites` makes the list and its summary.
//! - `hours` holds the hourly values, and `csv` writes them.

mod csv;
mod hours;
mod sites;
mod slot;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use overlay_air_quality::monitoring::{self, Audience, public_sites};
use overlay_cluster::publications::{PUBLIC_TEAM, Publication};
use overlay_cluster::tables::TableCatalog;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::response::Footer;
use overlay_core::api::table_scope::TableScope;
use overlay_core::public_list::SITES_MAX;
use overlay_frontend::air::public::{CachedBody, Period, PublicPages, not_published};
use overlay_frontend::json_rows;
use overlay_membership::context::NodeContext;
use overlay_transport::services::ClientService;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::hours::Hours;
use self::sites::SiteList;
use self::slot::{LIFETIME_FACTOR, Slot, Version, unavailable};
use crate::air::write::device_records::DeviceRecords;
use crate::air::write::privacy::StatusColumns;

/// The maximum number of hourly values of a page, which take 40 bytes each: a week of 11,900 series.
const HOURS_MAX: usize = 2_000_000;
/// The number of sites from which a page has the longest lifetimes. Its statements cost in proportion to the sites, so
/// up to this number they take a constant share of the time.
const MANY_SITES: usize = 2000;
/// The least and the greatest time for which a value is reused.
const LIST_LIFETIMES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(60)];
const HOURS_LIFETIMES: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(600)];
/// The age up to which the hours serve for the trend, which takes a sudden rise from the list. It is within their grace.
const TREND_HOURS_AGE_MAX: Duration = Duration::from_secs(540);
/// The CSV is replaced whenever its inputs are, so this only has to outlast them.
const CSV_LIFETIME: Duration = Duration::from_secs(3600);
/// How long after its lifetime a value is still served while it is being replaced.
const LIST_GRACE: Duration = Duration::from_secs(120);
const HOURS_GRACE: Duration = Duration::from_secs(600);
/// How long a visitor waits for the Leader to make the list of a page from an earlier release.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The implementation of [`PublicPages`].
pub struct PublicCache {
    node: Arc<NodeContext>,
    queries: Arc<dyn ClientService>,
    devices: Arc<DeviceRecords>,
    /// The pages that have had a visitor, by table.
    pages: Mutex<BTreeMap<String, Arc<Page>>>,
}

/// The cached data of one publication. It is discarded when the settings change.
struct Page {
    settings: Publication,
    node: Arc<NodeContext>,
    queries: Arc<dyn ClientService>,
    list: Arc<Slot<SiteList>>,
    week: Arc<Slot<Hours>>,
    /// Computed only if a visitor asks for a month.
    month: Arc<Slot<Hours>>,
    csv: Arc<Slot<CachedBody>>,
}

impl PublicPages for PublicCache {
    fn publication(&self, table: &str) -> Option<Publication> {
        let catalog = self.node.membership.catalog().current();
        let publication: Publication = catalog.object(table)?;
        // A restore or a split can give a page to an added table, whose views lack the statuses in the other tables.
        catalog.check_not_added(table).ok()?;
        Some(publication.following(&catalog))
    }

    fn publications(&self) -> Vec<Publication> {
        let catalog = self.node.membership.catalog().current();
        let mut publications: Vec<Publication> = catalog.objects();
        publications.retain(|page| catalog.check_not_added(&page.table).is_ok());
        publications.into_iter().map(|page| page.following(&catalog)).collect()
    }

    fn sites<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<CachedBody, Failure>> {
        Box::pin(async move {
            let page = self.page(table).await?;
            // A slow clock would present old air. A fast one only makes the readings stale.
            let error = self.devices.clocks().node_error();
            if error.is_some_and(|error| error.offset_ns > 0) {
                return Err(unavailable());
            }
            Ok(page.list().await?.body.clone())
        })
    }

    fn preview(&self, settings: Publication) -> BoxFuture<'_, Result<CachedBody, Failure>> {
        Box::pin(async move {
            let catalog = self.node.membership.catalog().current();
            catalog.check_not_added(&settings.table)?;
            let index = Publication::index_for(&settings.table, &catalog);
            let (list, _) = self.new_page(Publication { index, ..settings }).compute_list(Audience::Operator).await?;
            Ok(list.body)
        })
    }

    fn history<'a>(
        &'a self,
        table: &'a str,
        site: &'a str,
        period: Period,
    ) -> BoxFuture<'a, Result<CachedBody, Failure>> {
        Box::pin(async move {
            let page = self.page(table).await?;
            let list = page.list().await?;
            let id = list.find(site).ok_or_else(not_published)?.site_id.clone();
            let hours = page.hours(period).await?;
            let body = &hours.of(&id).body;
            if let Some(encoded) = body.get() {
                return Ok(encoded.clone());
            }
            let source = Arc::clone(&hours);
            let encoded = on_blocking_thread(move || source.history(&id)).await?;
            // Another visitor may have stored the same bytes meanwhile.
            let _ = body.set(encoded.clone());
            Ok(encoded)
        })
    }

    fn hourly_csv<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<CachedBody, Failure>> {
        Box::pin(async move {
            let page = self.page(table).await?;
            let (list, hours) = page.complete_data().await?;
            let mut hasher = blake3::Hasher::new();
            hasher.update(page.version().as_bytes());
            hasher.update(list.digest.as_bytes());
            hasher.update(&hours.generated_at.to_le_bytes());
            let source = Arc::clone(&page);
            let body = page.csv.get(hasher.finalize(), move || source.compute_csv().boxed()).await?;
            Ok(CachedBody::clone(&body))
        })
    }
}

impl PublicCache {
    pub fn new(node: Arc<NodeContext>, queries: Arc<dyn ClientService>, devices: Arc<DeviceRecords>) -> PublicCache {
        PublicCache { node, queries, devices, pages: Mutex::default() }
    }

    /// Returns the page of a table, with its present settings.
    async fn page(&self, table: &str) -> Result<Arc<Page>, Failure> {
        let settings = tokio::time::timeout(UPGRADE_TIMEOUT, self.upgraded(table)).await.map_err(|_| unavailable())?;
        let mut pages = self.pages.lock();
        let Some(settings) = settings else {
            pages.remove(table);
            return Err(not_published());
        };
        if let Some(page) = pages.get(table)
            && page.settings == settings
        {
            return Ok(Arc::clone(page));
        }
        let page = self.new_page(settings);
        pages.insert(table.to_owned(), Arc::clone(&page));
        pages.retain(|name, _| self.publication(name).is_some());
        Ok(page)
    }

    /// Returns the settings of a table's page, once that has its public list.
    async fn upgraded(&self, table: &str) -> Option<Publication> {
        let mut changes = self.node.membership.changes();
        loop {
            let settings = self.publication(table)?;
            if settings.has_list {
                return Some(settings);
            }
            changes.changed().await.ok()?;
        }
    }

    fn new_page(&self, settings: Publication) -> Arc<Page> {
        Arc::new(Page {
            settings,
            node: Arc::clone(&self.node),
            queries: Arc::clone(&self.queries),
            list: Slot::new(LIST_GRACE),
            week: Slot::new(HOURS_GRACE),
            month: Slot::new(HOURS_GRACE),
            csv: Slot::new(Duration::ZERO),
        })
    }
}

impl Page {
    async fn list(self: &Arc<Self>) -> Result<Arc<SiteList>, Failure> {
        let page = Arc::clone(self);
        self.list.get(self.version(), move || page.compute_list(Audience::Visitor).boxed()).await
    }

    async fn hours(self: &Arc<Self>, period: Period) -> Result<Arc<Hours>, Failure> {
        let page = Arc::clone(self);
        let (slot, days) = match period {
            Period::Week => (&self.week, 7),
            Period::Month => (&self.month, 30),
        };
        slot.get(self.version(), move || page.compute_hours(days).boxed()).await
    }

    /// Returns the list and the hours, or fails if either may lack something, which a CSV file could not state.
    async fn complete_data(self: &Arc<Self>) -> Result<(Arc<SiteList>, Arc<Hours>), Failure> {
        let list = self.list().await?;
        let hours = self.hours(Period::Week).await?;
        if list.is_complete && hours.is_complete { Ok((list, hours)) } else { Err(unavailable()) }
    }

    /// Returns the names of the network's tables, each with its schema if it exists.
    fn tables(&self, catalog: &TableCatalog) -> Vec<(String, Option<TableSchema>)> {
        let network = catalog.network_of(&self.settings.table);
        let mut tables = Vec::new();
        for name in network.tables() {
            tables.push((name.to_owned(), catalog.current_version(name).map(|version| version.schema.clone())));
        }
        tables
    }

    /// Returns a digest of [`Publication::inputs`].
    fn version(&self) -> Version {
        blake3::hash(self.settings.inputs(&self.node.membership.catalog().current()).as_bytes())
    }

    async fn compute_list(self: Arc<Self>, audience: Audience) -> Result<(SiteList, Duration), Failure> {
        // This also keeps the hours fresh, so that no visitor waits for a history. The list is useful without them.
        let hours = match self.week.recent(self.version(), TREND_HOURS_AGE_MAX) {
            Some(hours) if self.suits_trend(&hours) => Some(hours),
            _ => self.hours(Period::Week).await.ok(),
        };
        let started = Instant::now();
        let sql = monitoring::public_sites(&self.settings.table, self.settings.index, audience);
        let spec = self.query(sql, SITES_MAX * monitoring::pollutants(self.settings.index).len() + 1)?;
        let folded = json_rows::fold(&self.queries, spec, PUBLIC_TEAM, Vec::new(), |sites, rows| {
            public_sites::read(rows, sites).map_err(|error| Failure::new(Reason::Encoding, error.to_string()))
        });
        let (mut sites, _, footer) = folded.await?;
        let is_complete = self.check_coverage(&footer).await? && sites.len() <= SITES_MAX;
        sites.truncate(SITES_MAX);
        let now_ms = self.node.membership.unix_ms();
        let encode = move || SiteList::new(&self.settings, sites, is_complete, hours.as_deref(), now_ms);
        let list = on_blocking_thread(encode).await?;
        let lifetime = lifetime(LIST_LIFETIMES, list.sites.len(), started.elapsed());
        Ok((list, lifetime))
    }

    /// Returns whether recent hours may outlast their lifetime: they lack nothing, and the clock has not been set since.
    fn suits_trend(&self, hours: &Hours) -> bool {
        let age = Duration::from_millis(self.node.membership.unix_ms().abs_diff(hours.generated_at));
        hours.is_complete && hours.rows > 0 && age < TREND_HOURS_AGE_MAX
    }

    async fn compute_hours(self: Arc<Self>, days: u32) -> Result<(Hours, Duration), Failure> {
        let started = Instant::now();
        let sql = monitoring::public_hours(&self.settings.table, self.settings.index, days);
        let spec = self.query(sql, HOURS_MAX + 1)?;
        let state = (Hours::default(), self.settings.clone());
        let folded =
            json_rows::fold(&self.queries, spec, PUBLIC_TEAM, state, |state, rows| state.0.add(rows, &state.1));
        let ((mut hours, _), _, footer) = folded.await?;
        hours.is_complete = self.check_coverage(&footer).await? && hours.rows <= HOURS_MAX;
        hours.generated_at = self.node.membership.unix_ms();
        let lifetime = lifetime(HOURS_LIFETIMES, hours.site_count(), started.elapsed());
        on_blocking_thread(move || {
            hours.sort();
            (hours, lifetime)
        })
        .await
    }

    async fn compute_csv(self: Arc<Self>) -> Result<(CachedBody, Duration), Failure> {
        let (list, hours) = self.complete_data().await?;
        let encode = move || CachedBody::compressed(|output| csv::write(output, &list.sites, &hours));
        Ok((on_blocking_thread(encode).await?, CSV_LIFETIME))
    }

    /// Returns whether a result has all readings. If members are unreachable, the statuses that this node knows apply.
    ///
    /// # Errors
    /// Fails if it may lack a row that gives a site its status, and that this node knows to exist.
    async fn check_coverage(&self, footer: &Footer) -> Result<bool, Failure> {
        if !footer.coverage.lacks_only_lost_rows() && self.may_lack_statuses().await? {
            let table = &self.settings.table;
            let message = format!("some statuses of the sites of {table} may be unavailable; run `overlay status`");
            return Err(Failure::new(Reason::MissingPartitions, message));
        }
        Ok(footer.coverage.is_complete() && footer.stale.is_none())
    }

    /// Returns whether the partitions that a result lacks may have a status.
    async fn may_lack_statuses(&self) -> Result<bool, Failure> {
        let tables = self.tables(&self.node.membership.catalog().current());
        if tables.iter().flat_map(|(_, schema)| schema).any(|schema| StatusColumns::of_readings(schema).is_some()) {
            return Ok(true);
        }
        let spec = self.query(monitoring::site_statuses(&self.settings.table), 1)?;
        let statuses = json_rows::select(&self.queries, spec, PUBLIC_TEAM).await?;
        Ok(!statuses.footer.coverage.gaps.is_empty())
    }

    /// Describes a statement that may read only the page's table, and returns up to `limit` rows.
    fn query(&self, sql: String, limit: usize) -> Result<QuerySpec, Failure> {
        Ok(QuerySpec {
            team: Some(PUBLIC_TEAM.into()),
            tables: TableScope::new(vec![self.settings.table.clone()]).map_err(|_| not_published())?,
            time_left: Some(QUERY_TIMEOUT),
            allow_partial: true,
            limit: Some(limit as u64),
            ..QuerySpec::new(QueryKind::Sql(sql))
        })
    }
}

/// Returns the lifetime of a value of a page with `sites` sites, whose statement took `elapsed`.
fn lifetime([least, greatest]: [Duration; 2], sites: usize, elapsed: Duration) -> Duration {
    least.max(greatest * sites.min(MANY_SITES) as u32 / MANY_SITES as u32).max(elapsed * LIFETIME_FACTOR)
}

/// Runs `work` where it does not delay the requests of others.
async fn on_blocking_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(|_| unavailable())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_grow_with_the_sites_up_to_a_limit_and_with_the_time_taken() {
        let seconds =
            [0, 50, 1000, 2000, SITES_MAX].map(|sites| lifetime(LIST_LIFETIMES, sites, Duration::ZERO).as_secs());
        assert_eq!(seconds, [2, 2, 30, 60, 60]);
        assert_eq!(lifetime(LIST_LIFETIMES, 50, Duration::from_secs(7)).as_secs(), 70);
    }
}
