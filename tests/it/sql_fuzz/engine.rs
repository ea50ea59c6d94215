//! The engine of a node over the generated rows, asked without a network.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use overlay::node::query::local::LocalOverlay;
use overlay_core::api::request::Ask;
use overlay_engine::exchange::leaf_reader::PinnedTable;
use overlay_engine::message::ScanPath;
use overlay_engine::storage::store::{HeldPartition, Store};
use overlay_ingest::Partition;
use tokio::runtime::Runtime;

use super::distributed::{spread, spread_over_six};
use super::results::Answer;
use crate::engine::scan_paths::{Alone, engine, pinned};

/// An answer takes milliseconds; what takes so long does not end.
const WAIT_MAX: Duration = Duration::from_secs(60);

pub struct Ours {
    alone: Alone,
    runtime: Runtime,
    /// What was answered last, because several judges look at one statement.
    last: RefCell<Option<(String, Answered)>>,
}

/// An answer, or why there is none.
pub type Answered = Result<Rc<Answer>, String>;

impl Ours {
    pub fn new(days: &[Partition]) -> Ours {
        Ours::over(Alone::over(stored(days), days.iter().map(pinned).collect()))
    }

    /// Returns a reader whose rows are held by six other nodes.
    pub fn on_six_nodes(days: &[Partition]) -> Ours {
        let mut ours = Ours::new(days);
        spread_over_six(&mut ours.alone, days);
        ours
    }

    fn over(alone: Alone) -> Ours {
        Ours { alone, runtime: runtime(), last: RefCell::default() }
    }

    /// The same rows, asked through a planner without these optimizer rules.
    pub fn without_rules(&self, rules: &[String]) -> Ours {
        Ours::over(self.alone.with_engine(engine().without_rules(rules)))
    }

    /// From now on others hold the rows: see [`spread`].
    pub fn spread(&mut self, days: &[Partition], seed: u64, loses_one: bool) -> bool {
        self.last.take();
        spread(&mut self.alone, days, seed, loses_one)
    }

    pub fn answer(&self, sql: &str) -> Answered {
        if let Some((_, answered)) = self.last.borrow().as_ref().filter(|(asked, _)| asked == sql) {
            return answered.clone();
        }
        let answered = self.ask(sql).map(|answer| Rc::new(answer.without_time_types()));
        self.last.replace(Some((sql.to_owned(), answered.clone())));
        answered
    }

    /// Runs a statement in a session time zone. The result keeps the types of its dates and times.
    pub fn answer_in(&mut self, zone: &str, sql: &str) -> Result<Answer, String> {
        self.last.take();
        self.alone.time_zone = zone.parse().expect("a time zone");
        self.ask(sql)
    }

    fn ask(&self, sql: &str) -> Result<Answer, String> {
        let asked = async {
            let batches = self.alone.batches(sql, ScanPath::Any);
            tokio::time::timeout(WAIT_MAX, batches).await.unwrap_or_else(|_| Err("it does not end".to_owned()))
        };
        let answered = catch_unwind(AssertUnwindSafe(|| self.runtime.block_on(asked)));
        let (batches, _) = answered.unwrap_or_else(|_| Err("it panicked".to_owned()))?;
        Ok(Answer::of(&batches))
    }
}

/// The same rows as `--local` has them, scanned on all cores.
pub struct Local {
    local: LocalOverlay,
    runtime: Runtime,
}

impl Local {
    pub fn new(days: &[Partition]) -> Local {
        let table = PinnedTable::new("observations", days.iter().map(pinned).collect(), []);
        Local { local: LocalOverlay::over(stored(days), vec![table], 64 << 20).expect("threads"), runtime: runtime() }
    }

    pub fn answer(&self, sql: &str) -> Answered {
        let (ask, mut batches) = (Ask::Sql(sql.to_owned()), Vec::new());
        let answered = self.local.answer(&ask, None, WAIT_MAX, |_, batch| {
            batches.extend(batch);
            Ok(())
        });
        let footer = self.runtime.block_on(answered).map_err(|failure| failure.to_string())?;
        assert!(footer.coverage.is_complete(), "{sql}: {:?}", footer.coverage);
        Ok(Rc::new(Answer::of(&batches).without_time_types()))
    }
}

fn stored(days: &[Partition]) -> Arc<Store> {
    let store = Arc::new(Store::default());
    days.iter().for_each(|day| store.insert(HeldPartition::new(day)));
    store
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime")
}
