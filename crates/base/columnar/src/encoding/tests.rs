use std::sync::Arc;

use arrow::array::{
    Array, AsArray, Date32Array, DictionaryArray, Float64Array, Int16Array, Int64Array, IntervalMonthDayNanoArray,
    StringArray, StringViewArray, TimestampSecondArray,
};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::{DataType, Field, Int32Type, IntervalMonthDayNano, Schema, TimeUnit};
use arrow::util::pretty::pretty_format_batches;

use super::row_block::RowBlock;
use super::*;
use crate::RowSlice;

/// Returns a schema with the column types of observations and the additional types that SQL produces.
fn schema() -> SchemaRef {
    let string_type = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
    Arc::new(Schema::new(vec![
        Field::new("latitude", DataType::Float64, false),
        Field::new("utc", DataType::Timestamp(TimeUnit::Second, Some("UTC".into())), false),
        Field::new("site_name", string_type, false),
        Field::new("aqi", DataType::Int16, true),
        Field::new("day", DataType::Date32, true),
        Field::new("note", DataType::Utf8View, true),
    ]))
}

fn rows(from: usize, to: usize) -> RecordBatch {
    let sites: StringArray = (0..50).map(|i| Some(format!("site \"{i}\", \u{e9}\\ "))).collect();
    let keys: Vec<i32> = (from..to).map(|i| (i % 50) as i32).collect();
    let columns: Vec<Arc<dyn Array>> = vec![
        Arc::new(Float64Array::from_iter_values((from..to).map(|i| 0.1 * i as f64 - 1.0 / 3.0))),
        Arc::new(
            TimestampSecondArray::from_iter_values((from..to).map(|i| 1_597_741_200 + 3_600 * i as i64))
                .with_timezone("UTC"),
        ),
        Arc::new(DictionaryArray::<Int32Type>::try_new(keys.into(), Arc::new(sites)).expect("valid keys")),
        Arc::new((from..to).map(|i| (i % 3 != 0).then_some(i as i16)).collect::<Int16Array>()),
        Arc::new((from..to).map(|i| (i % 4 != 0).then_some(18_492 + i as i32)).collect::<Date32Array>()),
        Arc::new(
            (from..to)
                .map(|i| (i % 5 != 0).then(|| format!("a note that is not inlined {i}")))
                .collect::<StringViewArray>(),
        ),
    ];
    RecordBatch::try_new(schema(), columns).expect("the columns match the schema")
}

/// Builds chunks that end at the given rows. Each consists of slices of at most three rows from separate batches.
fn chunks(ends: &[usize]) -> Vec<Chunk> {
    let mut start = 0;
    let chunk = |(index, end): (usize, &usize)| {
        let slice = |from| rows(0, *end).slice(from, 3.min(end - from)).into();
        let slices = (start..*end).step_by(3).map(slice).collect();
        start = *end;
        Chunk { index: index as u64, slices, is_last: index + 1 == ends.len() }
    };
    ends.iter().enumerate().map(chunk).collect()
}

fn batches(chunk: &Chunk) -> Vec<RecordBatch> {
    chunk.slices.iter().map(|slice| slice.to_batch().expect("the slice decodes")).collect()
}

fn pretty(batches: &[RecordBatch]) -> String {
    pretty_format_batches(batches).expect("the batches can be formatted").to_string()
}

#[test]
fn every_encoding_preserves_temporal_values() {
    // Both sides of the end of daylight saving time, an offset with seconds, and the years 1 and 9999.
    let seconds = [1_604_219_400, 1_604_223_000, -2_840_140_800, -62_135_510_400, 253_402_214_400];
    let seconds = Int64Array::from_iter(seconds.into_iter().map(Some).chain([None]));
    let micros: Int64Array = seconds.unary(|seconds| seconds * 1_000_000 + 5);
    let intervals = [(0, 0, 0), (14, 3, 1), (-13, 2, -10_500_000_000), (1, -1, 5_400_000_000_000), (0, 0, -1_000)];
    let intervals = intervals.map(|(months, days, nanos)| Some(IntervalMonthDayNano::new(months, days, nanos)));
    let time_zone = || Some("America/Los_Angeles".into());
    let columns = [
        cast(&seconds, &DataType::Timestamp(TimeUnit::Second, time_zone())),
        cast(&micros, &DataType::Timestamp(TimeUnit::Microsecond, time_zone())),
        cast(&micros, &DataType::Timestamp(TimeUnit::Microsecond, None)),
        cast(&seconds, &DataType::Duration(TimeUnit::Second)),
        cast(&micros, &DataType::Duration(TimeUnit::Microsecond)),
        Ok(Arc::new(IntervalMonthDayNanoArray::from_iter(intervals.into_iter().chain([None]))) as _),
    ];
    let named = columns
        .into_iter()
        .enumerate()
        .map(|(index, column)| (format!("c{index}"), column.expect("the cast is supported")));
    let batch = RecordBatch::try_from_iter(named).expect("the columns have equal lengths");
    for entry in ENCODINGS {
        let encoding = (entry.make)();
        let chunk = Chunk { index: 0, slices: vec![batch.clone().into()], is_last: true };
        let (encoded, metas) = encoding.encode_message(&[chunk], &batch.schema()).expect(entry.name);
        let decoded = encoding.decode(&encoded.to_contiguous(), &metas, &batch.schema()).expect(entry.name);
        assert_eq!(decoded, std::slice::from_ref(&batch), "{}", entry.name);
    }
}

#[test]
fn every_encoding_round_trips() {
    for entry in ENCODINGS {
        let encoding = (entry.make)();
        assert_eq!((encoding.name(), by_name(entry.name).is_some()), (entry.name, true));
        for ends in [&[0][..], &[1], &[7], &[3, 6, 7], &[50, 120], &[2, 2, 5]] {
            let chunks = chunks(ends);
            let (encoded, metas) = encoding.encode_message(&chunks, &schema()).expect("encoding succeeds");
            let bytes = encoded.to_contiguous();
            let decoded = encoding.decode(&bytes, &metas, &schema()).expect("decoding succeeds");
            assert_eq!(decoded.len(), chunks.len());
            for ((chunk, meta), batch) in chunks.iter().zip(&metas).zip(&decoded) {
                assert_eq!((meta.index, meta.is_last, meta.rows), (chunk.index, chunk.is_last, chunk.rows() as u64));
                assert_eq!(batch.schema(), schema());
                let expected = concat_batches(&schema(), &batches(chunk)).expect("the batches share a schema");
                assert_eq!(pretty(std::slice::from_ref(batch)), pretty(&[expected]), "{} {ends:?}", entry.name);
            }
            for chunk in &chunks {
                let standalone = encoding.encode_chunk(chunk, &schema()).expect("encoding succeeds");
                let meta = ChunkMeta {
                    index: chunk.index,
                    rows: chunk.rows() as u64,
                    is_last: chunk.is_last,
                    bytes: standalone.len() as u64,
                };
                assert!(encoding.decode(&standalone, &[meta], &schema()).is_ok(), "{} {ends:?}", entry.name);
                let estimate = encoding.estimate_bytes(&chunk.slices);
                let actual = standalone.len() as u64;
                if chunk.rows() >= 50 {
                    assert!(
                        actual / 2 <= estimate && estimate <= actual * 3,
                        "{}: {estimate} for {actual}",
                        entry.name
                    );
                }
            }
        }
    }
    assert!(by_name("xml").is_none());
}

#[test]
fn json_output_matches_expected_text() {
    let chunk = Chunk { index: 0, slices: vec![rows(0, 1).into(), rows(1, 2).into()], is_last: true };
    let bytes =
        by_name("json").expect("the encoding exists").encode_chunk(&chunk, &schema()).expect("encoding succeeds");
    let expected = concat!(
        r#"[{"latitude":-0.3333333333333333,"utc":"2020-08-18T09:00:00Z","site_name":"site \"0\", é\\ ","aqi":null,"#,
        r#""day":null,"note":null},{"latitude":-0.2333333333333333,"utc":"2020-08-18T10:00:00Z","#,
        r#""site_name":"site \"1\", é\\ ","aqi":1,"day":"2020-08-19","note":"a note that is not inlined 1"}]"#,
    );
    assert_eq!(std::str::from_utf8(&bytes).expect("JSON is valid UTF-8"), expected);
    let empty = Chunk { index: 0, slices: vec![], is_last: true };
    assert_eq!(
        by_name("json")
            .expect("the encoding exists")
            .encode_chunk(&empty, &schema())
            .expect("encoding succeeds")
            .as_ref(),
        b"[]"
    );
}

#[test]
fn sends_only_used_dictionary_values_once_per_message() {
    let encoding = by_name("arrow_ipc").expect("the encoding exists");
    let single_row = Chunk { index: 0, slices: vec![rows(0, 1_000).slice(7, 1).into()], is_last: false };
    let (encoded, metas) =
        encoding.encode_message(std::slice::from_ref(&single_row), &schema()).expect("encoding succeeds");
    let bytes = encoded.to_contiguous();
    let decoded = encoding.decode(&bytes, &metas, &schema()).expect("decoding succeeds");
    assert_eq!(decoded[0].column(2).as_dictionary::<Int32Type>().values().len(), 1);
    assert!(bytes.len() < 4_000, "{} bytes for one row", bytes.len());

    let repeated_chunks: Vec<Chunk> =
        (0..20).map(|index| Chunk { index, slices: vec![rows(0, 50).into()], is_last: false }).collect();
    let (_, metas) = encoding.encode_message(&repeated_chunks, &schema()).expect("encoding succeeds");
    assert!(metas[1..19].iter().all(|meta| meta.bytes + 1_000 < metas[0].bytes), "{metas:?}");
}

#[test]
fn json_floats_round_trip_exactly() {
    let schema = Arc::new(Schema::new(vec![Field::new("x", DataType::Float64, true)]));
    let json = by_name("json").expect("the encoding exists");
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut values: Vec<f64> = (0..500).map(|_| f64::from_bits(random.u64(..))).filter(|x| x.is_finite()).collect();
        values.extend([
            0.0,
            -0.0,
            0.1,
            1e300,
            f64::MIN_POSITIVE,
            5e-324,
            f64::MAX,
            7.0,
            -68.0,
            1e22,
            9007199254740993.0,
        ]);
        let batch = RecordBatch::try_new(Arc::clone(&schema), vec![Arc::new(Float64Array::from(values.clone()))]);
        let chunk =
            Chunk { index: 0, slices: vec![batch.expect("the column matches the schema").into()], is_last: true };
        let (encoded, metas) = json.encode_message(&[chunk], &schema).expect("encoding succeeds");
        let bytes = encoded.to_contiguous();
        let decoded = json.decode(&bytes, &metas, &schema).expect("decoding succeeds");
        let decoded_values = decoded[0].column(0).as_primitive::<arrow::datatypes::Float64Type>().values();
        for (before, after) in values.iter().zip(decoded_values) {
            assert_eq!(before.to_bits(), after.to_bits(), "{before} was decoded as {after}, seed {seed}");
        }
    }
}

#[test]
fn corrupt_message_never_panics() {
    for entry in ENCODINGS {
        let encoding = (entry.make)();
        let (encoded, metas) = encoding.encode_message(&chunks(&[3, 7]), &schema()).expect("encoding succeeds");
        let bytes = encoded.to_contiguous();
        let original_checksum = checksum(&bytes);
        for seed in 0..1_500 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut corrupt = bytes.to_vec();
            for _ in 0..random.usize(1..4) {
                let at = random.usize(..corrupt.len());
                corrupt[at] ^= 1 << random.u8(..8);
            }
            assert!(corrupt == bytes.as_ref() || checksum(&corrupt) != original_checksum, "seed {seed}");
            // The decoder cannot detect a flipped bit in a value; only the checksum can.
            drop(encoding.decode(&corrupt, &metas, &schema()));
            drop(RowBlock::open(corrupt.into(), &schema()).and_then(|block| block.to_batch()));
        }
        for length in 0..bytes.len() {
            assert!(
                encoding.decode(&bytes[..length], &metas, &schema()).is_err(),
                "{} truncated to {length} bytes",
                entry.name
            );
        }
        let mut wrong_metas = metas.clone();
        wrong_metas[1].rows += 1;
        assert!(encoding.decode(&bytes, &wrong_metas, &schema()).is_err());
        assert!(encoding.decode(&bytes, &metas[..1], &schema()).is_err());
        assert!(encoding.decode(&bytes, &[], &schema()).is_err());
    }
    let (encoded, metas) = by_name("arrow_ipc")
        .expect("the encoding exists")
        .encode_message(&chunks(&[3]), &schema())
        .expect("encoding succeeds");
    let bytes = encoded.to_contiguous();
    let other_schema = Arc::new(Schema::new(vec![Field::new("x", DataType::Utf8, false)]));
    let error = by_name("arrow_ipc")
        .expect("the encoding exists")
        .decode(&bytes, &metas, &other_schema)
        .expect_err("a different schema is rejected");
    assert!(error.to_string().ends_with("expected (x Utf8)"), "{error}");
}

/// Builds a chunk from rows `from..to` of a block with 100 rows.
fn block_chunk(block: &RowBlock, index: u64, from: usize, to: usize) -> Chunk {
    let slice = RowSlice::from(block.clone()).slice(from, to - from);
    Chunk { index, slices: vec![slice], is_last: to == 100 }
}

#[test]
fn block_rows_round_trip_at_any_chunk_boundary() {
    let block = RowBlock::from_batch(&rows(0, 100)).expect("the batch can be encoded").bytes().clone();
    let block = RowBlock::open(block, &schema()).expect("the block is valid");
    let second_block = RowBlock::open(
        RowBlock::from_batch(&rows(0, 100)).expect("the batch can be encoded").bytes().clone(),
        &schema(),
    )
    .expect("the block is valid");
    let spanning_chunk = |from: usize, to: usize| {
        let slices = vec![
            RowSlice::from(block.clone()).slice(from, 100 - from),
            RowSlice::from(second_block.clone()).slice(0, to),
        ];
        Chunk { index: 1, slices, is_last: false }
    };
    for entry in ENCODINGS {
        let encoding = (entry.make)();
        for chunks in [
            vec![block_chunk(&block, 0, 0, 100)],
            vec![block_chunk(&block, 3, 20, 30)],
            vec![block_chunk(&block, 0, 0, 30), block_chunk(&block, 1, 30, 31), block_chunk(&block, 2, 31, 100)],
            vec![block_chunk(&block, 0, 10, 60), block_chunk(&second_block, 1, 60, 100)],
            vec![block_chunk(&block, 0, 0, 60), block_chunk(&block, 1, 20, 30)],
            vec![block_chunk(&block, 0, 0, 90), spanning_chunk(90, 5), block_chunk(&second_block, 2, 5, 100)],
            vec![Chunk { index: 0, slices: vec![rows(0, 7).into()], is_last: false }, block_chunk(&block, 1, 7, 100)],
        ] {
            let (encoded, metas) = encoding.encode_message(&chunks, &schema()).expect("encoding succeeds");
            let bytes = encoded.to_contiguous();
            let actual: Vec<(u64, u64, bool)> =
                metas.iter().map(|meta| (meta.index, meta.rows, meta.is_last)).collect();
            let expected: Vec<(u64, u64, bool)> =
                chunks.iter().map(|chunk| (chunk.index, chunk.rows() as u64, chunk.is_last)).collect();
            assert_eq!(actual, expected);
            let decoded = encoding.decode(&bytes, &metas, &schema()).expect("decoding succeeds");
            for (chunk, batch) in chunks.iter().zip(&decoded) {
                let expected = concat_batches(&schema(), &batches(chunk)).expect("the batches share a schema");
                assert_eq!(pretty(std::slice::from_ref(batch)), pretty(&[expected]), "{} {actual:?}", entry.name);
            }
        }
    }
    // A block is forwarded unchanged if at least half of its rows are selected, and re-encoded otherwise.
    let packed = by_name("packed").expect("the encoding exists");
    let contains_block = |chunk: Chunk| {
        let bytes = packed.encode_message(&[chunk], &schema()).expect("encoding succeeds").0.to_contiguous();
        bytes.windows(block.bytes().len()).any(|window| window == block.bytes())
    };
    assert!(contains_block(block_chunk(&block, 0, 0, 100)) && contains_block(block_chunk(&block, 0, 30, 80)));
    assert!(!contains_block(block_chunk(&block, 0, 30, 70)));
}

#[test]
fn schema_round_trips() {
    let encoded = schema::encode_schema(&schema()).expect("encoding succeeds");
    assert_eq!(schema::decode_schema(&encoded).expect("decoding succeeds"), schema());
    assert!(schema::decode_schema(&encoded[..encoded.len() - 1]).is_err());
}

#[test]
fn packs_chunks_up_to_target_and_at_least_one() {
    let chunk = |index| Chunk { index, slices: vec![rows(0, 100).into()], is_last: false };
    for entry in ENCODINGS {
        let encoding = (entry.make)();
        let chunk_bytes = encoding.estimate_bytes(&chunk(0).slices);
        for (target, expected) in [
            (0, 1),
            (chunk_bytes, 1),
            (2 * chunk_bytes - 1, 1),
            (2 * chunk_bytes, 2),
            (5 * chunk_bytes, 5),
            (u64::MAX, 9),
        ] {
            let mut packing = packing::MessagePacker::new(target);
            let extra_chunks = (0..9).take_while(|_| packing.add(chunk_bytes)).count();
            assert_eq!((extra_chunks + 1).min(9), expected, "{} with {target} bytes", entry.name);
            assert_eq!(packing.bytes(), chunk_bytes * expected as u64, "{}", entry.name);
        }
    }
}
