//! Checks the size bounds of chunks against their encoded sizes, for every encoding and chunking strategy.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{
    ArrayRef, DictionaryArray, Float64Array, Int16Array, ListBuilder, RecordBatch, StringArray, StringViewArray,
    StringViewBuilder,
};
use arrow::datatypes::Int32Type;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_columnar::encoding::row_block::message::PackedEncoding;
use overlay_columnar::encoding::size::{CHUNK_BYTES_MAX, PORTION_BYTES, parts, portions};
use overlay_columnar::encoding::{ENCODINGS, Encoding};
use overlay_columnar::{Chunk, RowSlice};
use overlay_core::moment::Moment;
use overlay_scheduler::chunking;

use super::{ChunkingParams, ResultBuffer};
use crate::delivery::{ChunkPlan, ChunkState, SpillReadCache};

/// A text of this length that JSON writes in more bytes, now and then.
fn text(random: &mut fastrand::Rng, length: usize) -> String {
    let letter = ["x", "é", "\\", "\u{1}"][if random.u8(..8) == 0 { random.usize(..4) } else { 0 }];
    letter.repeat(length / letter.len())
}

/// Mostly short, sometimes up to `longest`.
fn length(random: &mut fastrand::Rng, longest: usize) -> usize {
    match random.u8(..20) {
        0 => random.usize(..longest),
        1 | 2 => random.usize(..longest / 20),
        _ => random.usize(..60),
    }
}

fn texts(random: &mut fastrand::Rng, rows: usize, distinct: usize, longest: usize) -> ArrayRef {
    let values: Vec<String> = (0..distinct)
        .map(|_| {
            let length = length(random, longest);
            text(random, length)
        })
        .collect();
    let keys: Vec<Option<i32>> =
        (0..rows).map(|_| Some(random.i32(0..distinct as i32)).filter(|_| random.u8(..) > 9)).collect();
    Arc::new(DictionaryArray::<Int32Type>::try_new(keys.into(), Arc::new(StringArray::from(values))).expect("valid"))
}

/// Columns as the table has them, and with `more` what SQL makes of them.
fn batch(random: &mut fastrand::Rng, more: bool) -> RecordBatch {
    let rows = random.usize(1..1_500);
    let (distinct, longest) = (random.usize(1..=rows.min(200)), random.usize(40..400_000));
    let mut columns: Vec<(&str, ArrayRef)> = vec![
        ("n", Arc::new((0..rows).map(|_| Some(random.f64())).collect::<Float64Array>())),
        ("small", Arc::new((0..rows).map(|row| Some(row as i16).filter(|row| row % 3 > 0)).collect::<Int16Array>())),
        ("site", texts(random, rows, distinct, longest)),
        ("agency", texts(random, rows, 3, 40_000)),
    ];
    if more {
        let notes: Vec<String> = (0..rows)
            .map(|_| {
                let length = length(random, 30_000);
                text(random, length)
            })
            .collect();
        let mut lists = ListBuilder::new(StringViewBuilder::new());
        for note in &notes {
            (0..random.usize(..3)).for_each(|_| lists.values().append_value(note));
            lists.append(random.u8(..9) > 0);
        }
        columns.push(("note", Arc::new(StringViewArray::from_iter_values(&notes))));
        columns.push(("notes", Arc::new(lists.finish())));
    }
    RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true)))
        .expect("columns of one length")
}

fn cuts(result: &mut ResultBuffer) -> Vec<ChunkPlan> {
    let ask = |index| match result.ask(index, Moment::after(Duration::from_micros(index))) {
        ChunkState::Ready(cut) => Some(cut),
        _ => None,
    };
    (0..).map_while(ask).collect()
}

/// Whatever the widths, every chunk of every strategy takes what was said at the most, and fits into a message; so do
/// those that go in one message.
#[test]
fn no_chunk_takes_more_than_its_size_says() {
    for seed in 0..24 {
        let mut random = fastrand::Rng::with_seed(seed);
        let encoding: Arc<dyn Encoding> = (ENCODINGS[seed as usize % ENCODINGS.len()].make)().into();
        let more = random.bool();
        let rows = batch(&mut random, more);
        let name = chunking::STRATEGIES[random.usize(..chunking::STRATEGIES.len())].name;
        let params = ChunkingParams {
            strategy: chunking::by_name(name).expect("in the table").into(),
            estimate: rows.num_rows() as u64,
            limit: None,
            base: [1, 7, 200, 60_000][random.usize(..4)],
            chunk_rows_max: 65_536,
            encoding: Arc::clone(&encoding),
        };
        let context = format!("seed {seed}, {}, {name}, chunk_size {}", encoding.name(), params.base);
        let mut result = ResultBuffer::new(rows.schema(), params);
        // As it comes from another node, or from a plan.
        let arrived = match more {
            true => rows.clone().into(),
            false => {
                let parts = parts(&rows, &PackedEncoding, PORTION_BYTES).expect("measured").into_iter();
                let blocks = parts.map(|part| RowBlock::of_batch(&rows.slice(part.start, part.len())));
                let blocks: Vec<RowBlock> = blocks.collect::<Result<_, _>>().expect("packed");
                for block in &blocks[1..] {
                    let portions = portions(block.clone().into(), &*encoding).expect("no row is too large");
                    portions.into_iter().for_each(|portion| result.append(portion).expect("its schema"));
                }
                RowSlice::from(blocks[0].clone())
            }
        };
        let portions = portions(arrived, &*encoding).expect("no row is too large");
        portions.into_iter().for_each(|portion| result.append(portion).expect("its schema"));
        result.finish();

        let cuts = cuts(&mut result);
        assert_eq!(cuts.iter().map(ChunkPlan::rows).sum::<usize>(), rows.num_rows(), "{context}");
        let mut before: Option<(Chunk, u64)> = None;
        for cut in cuts {
            let (bytes, after) = (cut.bytes, cut.bytes_after_another);
            assert!(bytes <= CHUNK_BYTES_MAX || cut.rows() == 1, "{bytes} bytes, {context}");
            let chunk = cut.load(&mut SpillReadCache::default()).expect("all is in memory");
            let index = chunk.index;
            let schema_bytes = 4_096;
            let alone = encoding.chunk(&chunk, &rows.schema()).expect("encoded").len() as u64;
            assert!(alone <= bytes + schema_bytes, "chunk {index} takes {alone}, not {bytes}; {context}");
            if let Some((before, before_bytes)) = before {
                let (both, _) = encoding.message(&[before, chunk.clone()], &rows.schema()).expect("encoded");
                let said = before_bytes + after + schema_bytes;
                assert!(both.len() as u64 <= said, "up to chunk {index} {}, not {said}; {context}", both.len());
            }
            before = Some((chunk, bytes));
        }
    }
}
