//! A holder does not trust a plan: what the Leader would not have let in is refused there too, before a row is read.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::ToDFSchema;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CastExpr, IsNullExpr};
use datafusion::prelude::SessionContext;
use futures::StreamExt;
use overlay_cluster::routing::assignment::{FailedPaths, assign};
use overlay_cluster::routing::forwarding;
use overlay_core::api::query_id::QueryId;
use overlay_engine::aggregation::{PartialAggregate, PartialState, StateKind, WireExpression};
use overlay_engine::message::{ColumnOrder, NodeInstance, PartialStage, ScanMessage, ScanRequest, TopRows, ZoneScan};
use overlay_engine::scan::Output;
use overlay_engine::wire_predicate::{WirePredicate, encode};
use overlay_ingest::observations;
use overlay_scheduler::cancellation::Stop;

use crate::engine::scan_paths::Alone;
use crate::support::random_overlay::HOUR;

/// As a DataFusion plans it that has no policy.
fn planned(sql: &str) -> Arc<dyn PhysicalExpr> {
    let (session, table) = (SessionContext::new(), observations().to_dfschema().expect("a schema"));
    session.create_physical_expr(session.parse_sql_expr(sql, &table).expect(sql), &table).expect(sql)
}

fn filtered(condition: &Arc<dyn PhysicalExpr>) -> ZoneScan {
    let predicate = WirePredicate::received(encode(condition).expect("it can be sent"));
    ZoneScan { projection: vec![0], predicate, ..ZoneScan::default() }
}

fn staged(stage: PartialStage) -> ZoneScan {
    ZoneScan { projection: vec![0], stage: Some(Arc::new(stage)), ..ZoneScan::default() }
}

fn counted_by(keys: &[&str], further_keys: usize) -> ZoneScan {
    let keys = keys.iter().map(|key| WireExpression::of(&planned(key)).expect("it can be sent")).collect();
    let states = vec![PartialState { kind: StateKind::Count, argument: None }];
    staged(PartialStage::Aggregate(PartialAggregate { keys, further_keys, states }))
}

/// The zones that are answered, and what is said instead.
async fn asked(holder: &Alone, scan: ZoneScan) -> (usize, String) {
    let (all, forwarding) = (holder.relay.store.ids(), (forwarding::STRATEGIES[0].make)());
    let request = ScanRequest {
        query: QueryId(1),
        attempt: 0,
        team: None,
        client: 1,
        weight: 1,
        time_left: HOUR,
        hops: Vec::new(),
        leader: NodeInstance { id: holder.relay.me.clone(), incarnation: 1 },
        orders: assign(&holder.overview.snapshot(), &all, &*forwarding, false, 0, &FailedPaths::default()).orders,
        zones: [].into(),
        in_flight: 1,
        scan: Arc::new(scan),
        limit: None,
    };
    let (mut zones, mut said) = (0, String::new());
    for message in holder.relay.run(request, Stop::default(), Output::ForPeer).collect::<Vec<_>>().await {
        match message {
            ScanMessage::Zones(answers) => zones += answers.len(),
            ScanMessage::Failed(failure) => said += &failure.message,
            ScanMessage::Done { .. } => {}
        }
    }
    (zones, said)
}

#[tokio::test]
async fn a_holder_refuses_what_the_leader_would() {
    let holder = Alone::new(32);
    let named = |bytes: usize| format!("aqi > 5 AND '{}' IS NULL", "x".repeat(bytes));
    for sound in [filtered(&planned("reverse(unit) ~ 'B'")), counted_by(&["aqi", &named(60_000)], 1)] {
        let (zones, said) = asked(&holder, sound).await;
        assert!(zones > 0 && said.is_empty(), "{said}");
    }
    let fixed = Arc::new(CastExpr::new(planned("NULL"), DataType::FixedSizeBinary(9), None));
    let first_by =
        |column| TopRows { count: 1, order: vec![ColumnOrder { column, descending: false, nulls_first: false }] };
    for (forged, words) in [
        (filtered(&planned("repeat(unit, 2) = ''")), "repeat"),
        (filtered(&planned("site_name ~ agency")), "regular expression that is not constant"),
        (filtered(&planned("regexp_like(site_name, agency)")), "regular expression that is not constant"),
        (filtered(&(Arc::new(IsNullExpr::new(fixed)) as _)), "type of a fixed size"),
        (counted_by(&["length(lpad(unit, 9))"], 0), "lpad"),
        (counted_by(&["upper(unit)"], 0), "is no key for a holder"),
        (counted_by(&["aqi"], 2), "2 of its 1 keys"),
        (counted_by(&["aqi"; 64], 0), "more than 64 keys and states"),
        (counted_by(&[&named(40_000), &named(40_000)], 0), "at most 65536 are taken"),
        (staged(PartialStage::Top(first_by(99))), "cannot be put in order"),
    ] {
        let (zones, said) = asked(&holder, forged).await;
        assert!(zones == 0 && said.contains(words), "{words}: {zones} zones, {said:.300}");
    }
}
