use arrow::array::{
    Array, AsArray, BooleanArray, Date32Array, DictionaryArray, Float64Array, Int8Array, Int16Array, Int64Array,
    PrimitiveArray, StringArray, StringViewArray, TimestampSecondArray, UInt8Array,
};
use arrow::buffer::NullBuffer;
use arrow::compute::take;
use arrow::datatypes::{
    ArrowDictionaryKeyType, ArrowNativeType, Field, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, UInt8Type,
    UInt16Type, UInt32Type, UInt64Type,
};
use fastrand::Rng;

use super::*;

fn encode(rows: &RowsByRun) -> Vec<u8> {
    rows.pack().expect("the rows can be encoded").bytes().to_vec()
}

fn encode_and_open(rows: &RowsByRun) -> RowBlock {
    RowBlock::open(encode(rows).into(), &rows.schema).expect("the block is valid")
}

fn batch(columns: Vec<ArrayRef>) -> RecordBatch {
    let named = columns.into_iter().enumerate().map(|(index, column)| (format!("c{index}"), column, true));
    RecordBatch::try_from_iter_with_nullable(named).expect("the columns have equal lengths")
}

/// Round-trips the column and slices of it. Returns the encoded bytes per value, rounded to two decimals.
fn round_trip_width(column: impl Array + 'static) -> f64 {
    let batch = batch(vec![Arc::new(column)]);
    let rows = batch.num_rows();
    for slice in [batch.clone(), batch.slice(rows / 3, rows / 2), batch.slice(rows, 0)] {
        let decoded = encode_and_open(&RowsByRun::from_batch(&slice)).to_batch().expect("the block decodes");
        assert_eq!(decoded, slice);
    }
    let bytes = encode(&RowsByRun::from_batch(&batch)).len();
    let empty = encode(&RowsByRun::from_batch(&batch.slice(rows, 0))).len();
    ((bytes as f64 - empty as f64) / rows as f64 * 100.0).round() / 100.0
}

fn floats(values: impl IntoIterator<Item = f64>) -> Float64Array {
    values.into_iter().collect::<Vec<_>>().into()
}

#[test]
fn encoded_width_depends_on_value_range() {
    let n = 4_000_i64;
    let base = 1_597_741_200;
    assert_eq!(round_trip_width(Int64Array::from(vec![base; n as usize])), 0.0);
    assert_eq!(round_trip_width(Int64Array::from_iter_values((0..n).map(|i| base + i % 256))), 1.0);
    assert_eq!(round_trip_width(Int64Array::from_iter_values((0..n).map(|i| base + i % 257))), 2.0);
    assert_eq!(round_trip_width(Int64Array::from_iter_values((0..n).map(|i| base + i * 20))), 2.0);
    assert_eq!(round_trip_width(Int64Array::from_iter_values((0..n).map(|i| base + i * 20 + i % 2))), 4.0);
    assert_eq!(round_trip_width(Int64Array::from_iter_values((0..n).map(|i| (i << 40) + i % 2))), 8.0);
    assert_eq!(
        round_trip_width(
            TimestampSecondArray::from_iter_values((0..n).map(|i| base + i % 24 * 3600)).with_timezone("UTC")
        ),
        1.0
    );
    assert_eq!(round_trip_width(Int16Array::from_iter_values((0..n).map(|i| i as i16))), 2.0);
    assert_eq!(round_trip_width(floats((0..n).map(|i| (i % 200) as f64 / 10.0))), 1.0);
    assert_eq!(round_trip_width(floats((0..n).map(|i| (i % 2_000 - 50) as f64 / 10.0))), 2.0);
    assert_eq!(round_trip_width(floats((0..n).map(|i| (41_500_000 + i) as f64 / 1e6))), 2.0);
    assert_eq!(round_trip_width(floats((0..n).map(|i| i as f64 / 3.0))), 8.0);
    assert_eq!(round_trip_width(Int16Array::from_iter((0..n).map(|i| (i % 3 > 0).then_some(i as i16 % 100)))), 1.13);
}

#[test]
fn floats_round_trip_exactly() {
    let bits =
        |array: &ArrayRef| array.as_primitive::<Float64Type>().values().iter().map(|v| v.to_bits()).collect::<Vec<_>>();
    let edge_cases = [
        0.0,
        -0.0,
        0.1,
        -0.1,
        0.3,
        1e300,
        f64::MAX,
        f64::MIN_POSITIVE,
        5e-324,
        f64::INFINITY,
        f64::NEG_INFINITY,
        f64::NAN,
        214_748_364.7,
        214_748_364.8,
        -214_748_364.8,
        -214_748_364.9,
        429_496_729.6,
        2147.483647,
        2147.483648,
        1e15,
        0.05,
    ];
    for seed in 0..200 {
        let mut random = Rng::with_seed(seed);
        let mut values: Vec<f64> = (0..1_200).map(|_| f64::from(random.i32(-20_000..20_000)) / 10.0).collect();
        for _ in 0..random.usize(0..3) {
            let index = random.usize(..values.len());
            values[index] = match random.u8(0..3) {
                0 => f64::from_bits(random.u64(..)),
                1 => f64::from_bits(values[index].to_bits() ^ 1),
                _ => edge_cases[random.usize(..edge_cases.len())],
            };
        }
        let batch = batch(vec![Arc::new(floats(values))]);
        let decoded = encode_and_open(&RowsByRun::from_batch(&batch)).to_batch().expect("the block decodes");
        assert_eq!(bits(decoded.column(0)), bits(batch.column(0)), "seed {seed}");
    }
    for value in edge_cases {
        let batch = batch(vec![Arc::new(floats([value, 0.1]))]);
        let decoded = encode_and_open(&RowsByRun::from_batch(&batch)).to_batch().expect("the block decodes");
        assert_eq!(bits(decoded.column(0)), bits(batch.column(0)), "{value}");
    }
}

#[test]
fn extreme_integers_round_trip() {
    round_trip_width(Int64Array::from(vec![i64::MIN, i64::MAX, 0, -1]));
    round_trip_width(Int64Array::from(vec![i64::MIN, i64::MIN + 3600]));
    round_trip_width(Int64Array::from(vec![i64::MIN, i64::MAX - 1208]));
    round_trip_width(Int8Array::from(vec![i8::MIN, i8::MAX]));
    round_trip_width(Int16Array::from(vec![Some(i16::MIN), None, Some(i16::MAX)]));
    round_trip_width(Int64Array::from(vec![None, None]));
    round_trip_width(Int64Array::new_null(0));
}

#[test]
fn ignores_values_in_null_slots() {
    let nulls = NullBuffer::from(vec![true, false, true]);
    let wide = Int64Array::new(vec![1, i64::MAX, 3].into(), Some(nulls.clone()));
    let batch = batch(vec![Arc::new(wide), Arc::new(Float64Array::new(vec![0.5, f64::NAN, 0.1].into(), Some(nulls)))]);
    assert_eq!(encode_and_open(&RowsByRun::from_batch(&batch)).to_batch().expect("the block decodes"), batch);
}

fn dictionary<K: ArrowDictionaryKeyType>(strings: &[&str], keys: &[Option<usize>]) -> DictionaryArray<K> {
    let keys: PrimitiveArray<K> = keys.iter().map(|key| key.map(K::Native::usize_as)).collect();
    DictionaryArray::try_new(keys, Arc::new(StringArray::from(strings.to_vec()))).expect("valid keys")
}

#[test]
fn strings_round_trip_without_unused_dictionary_values() {
    let strings = ["unused", "Crescent City", "", "é", "Crescent City"];
    let keys = [Some(1), Some(3), None, Some(2), Some(4), Some(1)];
    fn check_key_type<K: ArrowDictionaryKeyType>(strings: &[&str], keys: &[Option<usize>]) {
        let batch = batch(vec![Arc::new(dictionary::<K>(strings, keys))]);
        let decoded = encode_and_open(&RowsByRun::from_batch(&batch)).to_batch().expect("the block decodes");
        assert_eq!(decoded, batch);
        assert_eq!(decoded.column(0).as_dictionary::<K>().values().len(), 4);
    }
    check_key_type::<Int8Type>(&strings, &keys);
    check_key_type::<Int16Type>(&strings, &keys);
    check_key_type::<Int32Type>(&strings, &keys);
    check_key_type::<Int64Type>(&strings, &keys);
    check_key_type::<UInt8Type>(&strings, &keys);
    check_key_type::<UInt16Type>(&strings, &keys);
    check_key_type::<UInt32Type>(&strings, &keys);
    check_key_type::<UInt64Type>(&strings, &keys);
    round_trip_width(dictionary::<Int32Type>(&[], &[None, None]));
    let first = "a";
    let last = "b";
    let nulls = StringArray::from(vec![Some(first), None, Some(last)]);
    round_trip_width(
        DictionaryArray::<Int32Type>::try_new(vec![0, 1, 2, 1].into(), Arc::new(nulls)).expect("valid keys"),
    );
}

#[test]
fn other_types_round_trip_as_arrow_ipc() {
    round_trip_width(StringViewArray::from(vec![
        Some("a"),
        None,
        Some("a text that does not fit into a view of its own"),
    ]));
    round_trip_width(BooleanArray::from(vec![Some(true), None, Some(false), Some(true)]));
    round_trip_width(Date32Array::from(vec![Some(18_492), None]));
    round_trip_width(UInt8Array::from(vec![1, 255]));
}

#[test]
fn run_encoded_columns_expand_to_rows() {
    for seed in 0..100 {
        let mut random = Rng::with_seed(seed);
        let runs: Vec<u32> = (0..random.usize(0..20)).map(|_| random.u32(1..30)).collect();
        let rows = runs.iter().sum::<u32>() as usize;
        let nullable = |random: &mut Rng, n: usize| {
            (0..n).map(|_| (random.u8(0..4) > 0).then(|| random.usize(0..4))).collect::<Vec<_>>()
        };
        let run_columns: Vec<ArrayRef> = vec![
            Arc::new(floats((0..runs.len()).map(|run| 40.0 + run as f64 / 7.0))),
            Arc::new(dictionary::<Int32Type>(&["PM2.5", "PM10", "OZONE", "NO2"], &nullable(&mut random, runs.len()))),
            Arc::new(
                nullable(&mut random, runs.len()).into_iter().map(|n| n.map(|n| n as i16)).collect::<Int16Array>(),
            ),
            Arc::new(nullable(&mut random, runs.len()).into_iter().map(|n| n.map(|n| n > 1)).collect::<BooleanArray>()),
        ];
        let by_row: ArrayRef = Arc::new(Int64Array::from_iter_values((0..rows).map(|_| random.i64(0..1_000))));
        let run_indices: Vec<u32> =
            runs.iter().enumerate().flat_map(|(run, rows)| std::iter::repeat_n(run as u32, *rows as usize)).collect();
        let run_indices = PrimitiveArray::<UInt32Type>::from(run_indices);
        let mut expected = vec![Arc::clone(&by_row)];
        expected.extend(run_columns.iter().map(|column| take(column, &run_indices, None).expect("valid run indices")));
        let expected = batch(expected);
        let columns =
            std::iter::once(BlockColumn::Rows(by_row)).chain(run_columns.into_iter().map(BlockColumn::Runs)).collect();
        let packed = encode_and_open(&RowsByRun { schema: expected.schema(), rows, runs, columns });
        assert_eq!((packed.rows(), packed.to_batch().expect("the block decodes")), (rows, expected), "seed {seed}");
    }
}

/// Encoding dictionary codes directly yields the same rows as encoding the decoded values, in no more bytes.
#[test]
fn dictionary_codes_round_trip_as_their_values() {
    let decimals: ArrayRef = Arc::new(floats((0..300).map(|tenth| f64::from(tenth - 20) / 10.0)));
    let dictionaries: Vec<ArrayRef> = vec![
        Arc::clone(&decimals),
        Arc::new(floats((0..200).map(|index| f64::from(index) / 1e6 + 40.0))),
        // Values without an exact decimal representation are decoded before they are written.
        Arc::new(floats([-0.5, -0.0, 0.1, 1.0 / 3.0, 7.0, f64::INFINITY, f64::NAN])),
        Arc::new(
            TimestampSecondArray::from_iter_values((0..24).map(|hour| 1_597_017_600 + 3600 * hour))
                .with_timezone("UTC"),
        ),
        Arc::new(Int64Array::from(vec![i64::MIN, -1, 0, 1, i64::MAX])),
        Arc::new(Int16Array::from_iter_values((-3..250).map(|aqi| aqi * 2))),
        decimals.slice(7, 1),
        decimals.slice(0, 0),
    ];
    for (index, dictionary) in dictionaries.iter().enumerate() {
        for seed in 0..40 {
            let mut random = Rng::with_seed(seed);
            let nulls = usize::from(dictionary.is_empty() || random.bool());
            let from = random.usize(0..=dictionary.len() / 2);
            let codes: Vec<u16> = (0..random.usize(0..90))
                .map(|_| random.usize(from..dictionary.len().max(from) + nulls) as u16)
                .collect();
            let column = DictionaryCodes { dictionary: Arc::clone(dictionary), codes };
            let decoded = batch(vec![column.decode().expect("valid codes")]);
            let schema = decoded.schema();
            let rows = decoded.num_rows();
            let input = RowsByRun { schema, rows, runs: Vec::new(), columns: vec![BlockColumn::Codes(column)] };
            let bytes = encode(&input);
            assert_eq!(
                encode_and_open(&input).to_batch().expect("the block decodes"),
                decoded,
                "table {index} seed {seed}"
            );
            let as_rows = encode(&RowsByRun::from_batch(&decoded));
            assert!(bytes.len() <= as_rows.len(), "table {index} seed {seed}: {} and {}", bytes.len(), as_rows.len());
        }
    }
}

/// Arbitrary parts of arbitrary blocks decode to one batch, whichever encodings their columns use.
#[test]
fn decodes_parts_of_several_blocks_as_one_batch() {
    for seed in 0..200 {
        let mut random = Rng::with_seed(seed);
        let names = |seed: usize| ["a", "é", "", "ccc", "dd"].map(|name| format!("{name}{}", seed % 3));
        let random_block = |random: &mut Rng, seed: usize| {
            let runs: Vec<u32> = (0..random.usize(1..8)).map(|_| random.u32(1..9)).collect();
            let rows = runs.iter().sum::<u32>() as usize;
            let keys = |random: &mut Rng, count: usize| {
                (0..count).map(|_| (random.u8(0..5) > 0).then(|| random.usize(0..5))).collect::<Vec<_>>()
            };
            let strings = names(seed);
            let strings = strings.each_ref().map(String::as_str);
            let scale = [10.0, 1e6, 3.0][random.usize(..3)];
            let columns: Vec<BlockColumn> = vec![
                BlockColumn::Rows(Arc::new(Int16Array::from_iter(
                    (0..rows).map(|row| (row % 4 > 0).then_some(row as i16)),
                ))),
                BlockColumn::Rows(Arc::new(floats((0..rows).map(|row| row as f64 / scale)))),
                BlockColumn::Runs(Arc::new(floats((0..runs.len()).map(|run| run as f64 / scale)))),
                BlockColumn::Rows(Arc::new(dictionary::<Int32Type>(&strings, &keys(random, rows)))),
                BlockColumn::Runs(Arc::new(dictionary::<Int32Type>(&strings, &keys(random, runs.len())))),
                // The combined dictionaries may have more strings than 8-bit keys can address.
                BlockColumn::Runs(Arc::new(dictionary::<Int8Type>(&strings, &keys(random, runs.len())))),
                BlockColumn::Runs(Arc::new(BooleanArray::from_iter(
                    keys(random, runs.len()).iter().map(|n| n.map(|n| n > 2)),
                ))),
                BlockColumn::Rows(Arc::new(BooleanArray::from_iter(
                    keys(random, rows).iter().map(|n| n.map(|n| n > 2)),
                ))),
                BlockColumn::Runs(Arc::new(Int8Array::from_iter(
                    keys(random, runs.len()).iter().map(|n| n.map(|n| n as i8)),
                ))),
            ];
            let field = |(index, column): (usize, &BlockColumn)| {
                let (BlockColumn::Rows(values) | BlockColumn::Runs(values)) = column else {
                    unreachable!("the test creates no dictionary-code columns")
                };
                Field::new(format!("c{index}"), values.data_type().clone(), true)
            };
            let schema = Arc::new(Schema::new(columns.iter().enumerate().map(field).collect::<Vec<_>>()));
            encode_and_open(&RowsByRun { schema, rows, runs, columns })
        };
        let blocks: Vec<RowBlock> = (0..random.usize(1..40)).map(|seed| random_block(&mut random, seed)).collect();
        let schema = Arc::clone(blocks[0].schema());
        let parsed: Vec<read::Block<'_>> =
            blocks.iter().map(|block| read::Block::parse(block.bytes(), &schema).expect("the block parses")).collect();
        let mut parts = Vec::new();
        let mut expected = Vec::new();
        for (parsed, block) in parsed.iter().zip(&blocks) {
            let start = if random.bool() { 0 } else { random.usize(0..=block.rows()) };
            let end = if random.bool() { block.rows() } else { random.usize(start..=block.rows()) };
            parts.push(parsed.part(start..end));
            expected.push(block.to_batch().expect("the block decodes").slice(start, end - start));
        }
        let joined = decode::decode_parts(&parts, &schema).expect("the parts decode as one batch");
        let plain_column = |column: &ArrayRef| match column.as_any_dictionary_opt() {
            Some(_) => arrow::compute::cast(column, &arrow::datatypes::DataType::Utf8)
                .expect("the dictionary contains strings"),
            None => Arc::clone(column),
        };
        let plain = |rows: &RecordBatch| batch(rows.columns().iter().map(plain_column).collect());
        let expected: Vec<RecordBatch> = expected.iter().map(plain).collect();
        let expected =
            arrow::compute::concat_batches(&expected[0].schema(), &expected).expect("the batches share a schema");
        assert_eq!(plain(&joined), expected, "seed {seed}");
    }
}

#[test]
fn preserves_row_count_without_columns() {
    let schema = Arc::new(Schema::empty());
    let rows = RowsByRun { schema: Arc::clone(&schema), rows: 7, runs: Vec::new(), columns: Vec::new() };
    assert_eq!(encode_and_open(&rows).to_batch().expect("the block decodes").num_rows(), 7);
}

/// Returns whether the block passes validation. If it does, asserts that it decodes.
fn open_and_read(bytes: Vec<u8>, schema: &SchemaRef) -> bool {
    match RowBlock::open(bytes.into(), schema) {
        Ok(packed) => {
            assert_eq!(packed.to_batch().expect("a validated block decodes").num_rows(), packed.rows());
            true
        }
        Err(_) => false,
    }
}

#[test]
fn mutated_block_is_rejected_or_decodes() {
    let keys: Vec<Option<usize>> = (0..60).map(|row| (row % 7 > 0).then_some(row % 3)).collect();
    let rows = RowsByRun {
        schema: Arc::new(Schema::new(vec![
            Field::new("utc", arrow::datatypes::DataType::Int64, false),
            Field::new("x", arrow::datatypes::DataType::Float64, true),
            Field::new("site", dictionary::<Int8Type>(&[], &[]).data_type().clone(), true),
            Field::new("name", dictionary::<Int8Type>(&[], &[]).data_type().clone(), true),
            Field::new("note", arrow::datatypes::DataType::Boolean, true),
        ])),
        rows: 60,
        runs: vec![10, 20, 30],
        columns: vec![
            BlockColumn::Rows(Arc::new(Int64Array::from_iter_values((0..60).map(|row| row * 3600)))),
            BlockColumn::Rows(Arc::new(
                (0..60).map(|row| (row % 5 > 0).then_some(f64::from(row) / 10.0)).collect::<Float64Array>(),
            )),
            BlockColumn::Rows(Arc::new(dictionary::<Int8Type>(&["a", "é", "ccc"], &keys))),
            BlockColumn::Runs(Arc::new(dictionary::<Int8Type>(&["a", "é", "ccc"], &[Some(1), Some(0), Some(1)]))),
            BlockColumn::Runs(Arc::new(BooleanArray::from(vec![true, false, true]))),
        ],
    };
    let bytes = encode(&rows);
    assert!(open_and_read(bytes.clone(), &rows.schema));
    for length in 0..bytes.len() {
        assert!(!open_and_read(bytes[..length].to_vec(), &rows.schema), "truncated to {length} bytes");
    }
    assert!(!open_and_read([bytes.as_slice(), &[0]].concat(), &rows.schema), "one trailing byte");
    let mut accepted = 0;
    let mut rejected = 0;
    for seed in 0..20_000 {
        let mut random = Rng::with_seed(seed);
        let mut mutated = bytes.clone();
        for _ in 0..random.usize(1..4) {
            let at = random.usize(..mutated.len());
            mutated[at] = if random.bool() { random.u8(..) } else { mutated[at] ^ 1 << random.u8(..8) };
        }
        match open_and_read(mutated, &rows.schema) {
            true => accepted += 1,
            false => rejected += 1,
        }
    }
    assert!(accepted > 1_000 && rejected > 1_000, "{accepted} accepted, {rejected} rejected");
}

#[test]
fn rejects_invalid_header() {
    let batch = batch(vec![Arc::new(Int64Array::from(vec![7; 1_000]))]);
    let valid_block = encode(&RowsByRun::from_batch(&batch));
    let mut huge_row_count = valid_block.clone();
    huge_row_count[4..8].copy_from_slice(&u32::MAX.to_le_bytes());
    let error = RowBlock::open(huge_row_count.into(), &batch.schema()).expect_err("4 billion rows in 60 bytes");
    assert!(error.to_string().contains("4294967295 rows"), "{error}");
    let mut other_version = valid_block.clone();
    other_version[3] += 1;
    let error =
        RowBlock::open(other_version.into(), &batch.schema()).expect_err("an unknown format version is rejected");
    assert!(error.to_string().contains("another version"), "{error}");
    let renamed = Arc::new(Schema::new(vec![Field::new("other", arrow::datatypes::DataType::Int64, true)]));
    let error = RowBlock::open(valid_block.into(), &renamed).expect_err("a different schema is rejected");
    assert!(error.to_string().contains("columns do not match the expected schema"), "{error}");
}

#[test]
fn opening_a_message_checks_row_count() {
    use crate::Chunk;
    use crate::encoding::Encoding;

    let all = batch(vec![Arc::new(Int64Array::from_iter_values(0..100))]);
    let slices =
        (0..10).map(|tenth| encode_and_open(&RowsByRun::from_batch(&all.slice(tenth * 10, 10))).into()).collect();
    let chunk = Chunk { index: 0, is_last: true, slices };
    let (bytes, mut metas) =
        message::PackedEncoding.encode_message(&[chunk], &all.schema()).expect("the chunk can be encoded");
    for declared in [100, 99, 101, 90] {
        metas[0].rows = declared;
        let slices = message::open(&bytes.to_contiguous(), &metas, &all.schema());
        assert_eq!(slices.as_ref().ok().map(Vec::len), (declared == 100).then_some(10), "{declared} rows are declared");
        for (tenth, slice) in slices.unwrap_or_default().iter().enumerate() {
            assert_eq!(slice.to_batch().expect("the slice decodes"), all.slice(tenth * 10, 10));
        }
    }
}
