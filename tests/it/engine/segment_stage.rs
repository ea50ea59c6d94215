//! Tests the wire form of a segment stage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_core::{observations, site_edits};
use overlay_engine::message::{PartialStage, ZoneScan};
use overlay_engine::segment::{Boundaries, Measure, Resolution, SegmentStage, SeriesBoundaries, ValueBoundaries};
use overlay_rpc::cached_scan;
use overlay_rpc::convert_scan::{zone_scan_from_wire, zone_scan_to_wire};
use overlay_transport::wire::scan_request::Stage;
use overlay_transport::{MESSAGE_BYTES_MAX, wire};
use prost::Message;

fn scan_with(boundaries: Boundaries) -> ZoneScan {
    use Measure::{Count, First, HasSpread, LastTime, Max, Mean, Min, Seconds, SumHigh, SumInexact, SumLow, Varies};
    let measures = [First, Varies, Count, Min, Max, SumHigh, SumLow, SumInexact, LastTime, Seconds, Mean, HasSpread];
    let statistics = measures.iter().enumerate().map(|(column, measure)| measure.of(column)).collect();
    let stage = PartialStage::Segments(Box::new(SegmentStage { resolution: Resolution::Zone, statistics, boundaries }));
    ZoneScan { stage: Some(Arc::new(stage)), ..ZoneScan::new(observations::table(), vec![0]) }
}

#[test]
fn sends_and_caches_by_all_boundaries() {
    let series = SeriesBoundaries { instants: [-1, 7].into(), phases: [0, 3599].into(), has_constant_values: true };
    let scan = scan_with(Boundaries {
        constants: BTreeSet::from([1, 2]),
        values: BTreeMap::from([(3, ValueBoundaries { thresholds: [i64::MIN, 5].into(), separates_nulls: true })]),
        single_rows: Some(4),
        common: SeriesBoundaries { instants: [9].into(), ..SeriesBoundaries::default() },
        tag: Some(0),
        by_tag: BTreeMap::from([("a".to_owned(), series)]),
        are_recurring: true,
    });
    let bytes = zone_scan_to_wire(&scan).unwrap().encode_to_vec();
    let received = zone_scan_from_wire(&mut wire::ScanRequest::decode(bytes.as_slice()).unwrap()).unwrap();
    assert_eq!(received.stage, scan.stage);
    assert_ne!(cached_scan::key(&[], &scan), cached_scan::key(&[], &scan_with(Boundaries::default())));
}

#[test]
fn rejects_malformed_stages() {
    let series = wire::SeriesBoundaries { phases: vec![3600], ..Default::default() };
    for stage in [
        wire::SegmentStage { resolution: 2, ..Default::default() },
        wire::SegmentStage { statistics: vec![wire::Statistic { column: 0, measure: 99 }], ..Default::default() },
        wire::SegmentStage { common: Some(series), ..Default::default() },
    ] {
        let mut request = wire::ScanRequest { stage: Some(Stage::Segments(stage)), ..Default::default() };
        assert!(zone_scan_from_wire(&mut request).is_err());
    }
}

#[test]
fn boundaries_of_all_flags_and_site_edits_fit_in_a_request() {
    const FLAGS_MAX: u64 = 10_000;
    let instants = BTreeSet::from([4_000_000_000, 4_000_000_001]);
    let series = SeriesBoundaries { instants, phases: [1800].into(), has_constant_values: true };
    let by_tag = (0..site_edits::ROWS_MAX + FLAGS_MAX).map(|site| (format!("{site:064}"), series.clone())).collect();
    let request = zone_scan_to_wire(&scan_with(Boundaries { by_tag, ..Boundaries::default() })).unwrap();
    assert!(request.encoded_len() + overlay_engine::wire_predicate::WIRE_BYTES_MAX < MESSAGE_BYTES_MAX);
}
