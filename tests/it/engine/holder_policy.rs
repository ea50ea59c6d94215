//! Tests that a scanning node validates the plans it receives: before reading any row, it rejects everything that the
//! Leader would have rejected.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::ToDFSchema;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CastExpr, IsNullExpr};
use datafusion::prelude::SessionContext;
use futures::StreamExt;
use overlay_cluster::routing::assignment::{FailedPaths, assign};
use overlay_cluster::routing::cost::ScanSize;
use overlay_cluster::routing::forwarding;
use overlay_core::NodeInstance;
use overlay_core::api::query_id::QueryId;
use overlay_engine::aggregation::{PartialAggregate, PartialState, StateKind, WireExpression};
use overlay_engine::message::{ColumnOrder, PartialStage, ScanMessage, ScanRequest, TopRows, ZoneScan};
use overlay_engine::scan::Output;
use overlay_engine::wire_predicate::WIRE_BYTES_MAX;
use overlay_engine::wire_predicate::{WirePredicate, encode};
use overlay_ingest::observations;
use overlay_scheduler::cancellation::CancelToken;

use crate::engine::scan_paths::SingleNodeFixture;
use crate::support::random_cluster::HOUR;

/// Plans an expression with a plain DataFusion session, which has no allow-list.
fn plan_unchecked(sql: &str) -> Arc<dyn PhysicalExpr> {
    let session = SessionContext::new();
    let schema = observations().to_dfschema().expect("the table schema is valid");
    session.create_physical_expr(session.parse_sql_expr(sql, &schema).expect(sql), &schema).expect(sql)
}

fn row_scan() -> ZoneScan {
    ZoneScan::new(overlay_core::observations::table(), vec![0])
}

fn filter_scan(condition: &Arc<dyn PhysicalExpr>) -> ZoneScan {
    let predicate = WirePredicate::from_bytes(encode(condition).expect("the expression is serializable"));
    ZoneScan { predicate, ..row_scan() }
}

fn scan_with_stage(stage: PartialStage) -> ZoneScan {
    ZoneScan { stage: Some(Arc::new(stage)), ..row_scan() }
}

/// Builds a scan that counts rows per group. The second parameter is the number of keys that are arguments of DISTINCT
/// aggregates.
fn grouped_count_scan(keys: &[&str], extra_keys: usize) -> ZoneScan {
    let keys = keys
        .iter()
        .map(|key| WireExpression::new(&plan_unchecked(key)).expect("the expression is serializable"))
        .collect();
    let states = vec![PartialState { kind: StateKind::Count, arguments: Vec::new() }];
    scan_with_stage(PartialStage::Aggregate(PartialAggregate { keys, extra_keys, states }))
}

/// Runs a scan, and returns the number of zones received and the concatenated failure messages.
async fn run_scan(node: &SingleNodeFixture, scan: ZoneScan) -> (usize, String) {
    let partition_ids = node.relay.store.ids();
    let forwarding = (forwarding::STRATEGIES[0].make)();
    let request = ScanRequest {
        query: QueryId(1),
        attempt: 0,
        team: None,
        client: 1,
        weight: 1,
        time_left: HOUR,
        hops: Vec::new(),
        leader: NodeInstance { id: node.relay.node_id.clone(), incarnation: 1 },
        orders: assign(
            &node.cluster_view.snapshot(),
            &partition_ids,
            &*forwarding,
            false,
            0,
            &FailedPaths::default(),
            ScanSize::default(),
        )
        .orders,
        zones: [].into(),
        branch_concurrency: 1,
        scan: Arc::new(scan),
        limit: None,
    };
    let mut zones = 0;
    let mut errors = String::new();
    for message in node.relay.run(request, CancelToken::default(), Output::ForPeer).collect::<Vec<_>>().await {
        match message {
            ScanMessage::Zones(results) => zones += results.len(),
            ScanMessage::Failed(failure) => errors += &failure.message,
            ScanMessage::Done { .. } => {}
        }
    }
    (zones, errors)
}

#[tokio::test]
async fn scanning_node_rejects_disallowed_plans() {
    let node = SingleNodeFixture::new(32);
    let padded_expression = |bytes: usize| format!("aqi > 5 AND '{}' IS NULL", "x".repeat(bytes));
    for valid_scan in [
        filter_scan(&plan_unchecked("reverse(unit) ~ 'B'")),
        grouped_count_scan(&["aqi", &padded_expression(WIRE_BYTES_MAX - 1000)], 1),
    ] {
        let (zones, errors) = run_scan(&node, valid_scan).await;
        assert!(zones > 0 && errors.is_empty(), "{errors}");
    }
    let fixed_size_cast = Arc::new(CastExpr::new(plan_unchecked("NULL"), DataType::FixedSizeBinary(9), None));
    let top_row_by =
        |column| TopRows { count: 1, order: vec![ColumnOrder { column, descending: false, nulls_first: false }] };
    for (forged_scan, expected) in [
        (filter_scan(&plan_unchecked("named_struct('a', unit) IS NULL")), "named_struct"),
        (filter_scan(&plan_unchecked("site_name ~ agency")), "a non-constant regular expression"),
        (filter_scan(&plan_unchecked("regexp_like(site_name, agency)")), "a non-constant regular expression"),
        (filter_scan(&(Arc::new(IsNullExpr::new(fixed_size_cast)) as _)), "a fixed-size type"),
        (grouped_count_scan(&["named_struct('a', unit) IS NULL"], 0), "named_struct"),
        (grouped_count_scan(&["upper(unit)"], 0), "is not supported as a group key"),
        (grouped_count_scan(&["aqi"], 2), "2 extra keys but has only 1"),
        (grouped_count_scan(&["aqi"; 160], 0), "more than 160 keys and states"),
        (
            grouped_count_scan(&[&padded_expression(WIRE_BYTES_MAX / 2), &padded_expression(WIRE_BYTES_MAX / 2)], 0),
            "exceeds the limit of 4194304",
        ),
        (scan_with_stage(PartialStage::Top(top_row_by(99))), "invalid top-k sort keys"),
    ] {
        let (zones, errors) = run_scan(&node, forged_scan).await;
        assert!(zones == 0 && errors.contains(expected), "{expected}: {zones} zones, {errors:.300}");
    }
}
