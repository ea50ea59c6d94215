//! Writes a Parquet column of strings from its dictionary keys. Arrow's writer hashes and compares every row's string.
//!
//! Invariant: the bytes equal those of Arrow's writer, because the ID of an imported partition depends on them.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::Int32Type;
use bytes::Bytes;
use parquet::basic::Encoding::{PLAIN, RLE, RLE_DICTIONARY};
use parquet::basic::{BoundaryOrder, Compression, PageType, Type, ZstdLevel};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::Result;
use parquet::file::metadata::{ColumnChunkMetaData, ColumnIndexBuilder, OffsetIndexBuilder, PageEncodingStats};
use parquet::file::statistics::Statistics;
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use parquet::schema::types::ColumnDescPtr;

/// The maximum size of a dictionary page. Its indices then have at most 16 bits, and Arrow's writer would use it too.
const DICTIONARY_BYTES_MAX: usize = 256 << 10;

/// The maximum length of a string in the statistics. Arrow's writer truncates longer ones.
const BOUND_BYTES_MAX: usize = 64;

/// Encodes a top-level column with one page per zone. Returns `None` unless it has a sorted dictionary of strings
/// within the limits above, and no nulls. It must have at least one row.
pub(crate) fn encode(
    column: &ArrayRef,
    descriptor: &ColumnDescPtr,
    zone_rows: usize,
) -> Result<Option<(Bytes, ColumnCloseResult)>> {
    let Some(column) = column.as_dictionary_opt::<Int32Type>() else { return Ok(None) };
    let Some(strings) = column.values().as_string_opt::<i32>() else { return Ok(None) };
    let is_small = strings.value_data().len() + 4 * strings.len() <= DICTIONARY_BYTES_MAX;
    if !is_small || column.logical_null_count() > 0 || !strings.iter().is_sorted_by(|a, b| a < b) {
        return Ok(None);
    }
    let string = |key: i32| strings.value(key as usize).as_bytes();
    let key_range = |keys: &[i32]| keys.iter().fold((i32::MAX, 0), |(min, max), key| (min.min(*key), max.max(*key)));
    let is_optional = descriptor.max_def_level() > 0;
    let histogram = |rows: usize| is_optional.then(|| vec![0, rows as i64].into());

    // Parquet numbers the strings in the order of their first rows.
    let mut index_of_key = vec![None; strings.len()];
    let mut dictionary = Vec::new();
    let mut entries = 0u16;
    let mut string_bytes = 0;
    let mut pages = Vec::new();
    let mut bounds = Vec::new();
    let mut column_index = ColumnIndexBuilder::new(Type::BYTE_ARRAY);
    let mut offset_index = OffsetIndexBuilder::new();
    let mut compressor = zstd::bulk::Compressor::new(ZstdLevel::default().compression_level())?;
    for keys in column.keys().values().chunks(zone_rows) {
        let (min, max) = key_range(keys);
        if string(min).len().max(string(max).len()) > BOUND_BYTES_MAX {
            return Ok(None);
        }
        let mut indices = Vec::with_capacity(keys.len());
        let mut page_string_bytes = 0;
        for run in keys.chunk_by(i32::eq) {
            let text = string(run[0]);
            let index = index_of_key[run[0] as usize].get_or_insert_with(|| {
                dictionary.extend((text.len() as u32).to_le_bytes().iter().chain(text));
                entries += 1;
                entries - 1
            });
            indices.resize(indices.len() + run.len(), *index);
            page_string_bytes += (text.len() * run.len()) as i64;
        }
        let content = encode_indices(&indices, entries, is_optional);
        let page = Page::DataPage {
            buf: compressor.compress(&content)?.into(),
            num_values: keys.len() as u32,
            encoding: RLE_DICTIONARY,
            def_level_encoding: RLE,
            rep_level_encoding: RLE,
            statistics: None,
        };
        pages.push(CompressedPage::new(page, content.len()));
        bounds.push([min, max]);
        string_bytes += page_string_bytes;
        column_index.append(false, string(min).to_vec(), string(max).to_vec(), 0);
        column_index.append_histograms(&None, &histogram(keys.len()));
        offset_index.append_row_count(keys.len() as i64);
        offset_index.append_unencoded_byte_array_data_bytes(Some(page_string_bytes));
    }
    column_index.set_boundary_order(boundary_order(&bounds));

    let mut chunk = TrackedWrite::new(Vec::new());
    let mut writer = SerializedPageWriter::new(&mut chunk);
    let buf = compressor.compress(&dictionary)?.into();
    let page = Page::DictionaryPage { buf, num_values: entries.into(), encoding: PLAIN, is_sorted: false };
    let dictionary_page = writer.write_page(CompressedPage::new(page, dictionary.len()))?;
    let mut uncompressed_bytes = dictionary_page.uncompressed_size;
    for page in pages {
        let written = writer.write_page(page)?;
        offset_index.append_offset_and_size(written.offset as i64, written.compressed_size as i32);
        uncompressed_bytes += written.uncompressed_size;
    }
    let chunk = Bytes::from(chunk.into_inner()?);

    let (min, max) = key_range(bounds.as_flattened());
    let statistics = Statistics::byte_array(Some(string(min).into()), Some(string(max).into()), None, Some(0), false);
    let metadata = ColumnChunkMetaData::builder(descriptor.clone())
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        .set_encodings(vec![PLAIN, RLE, RLE_DICTIONARY])
        .set_page_encoding_stats(vec![
            PageEncodingStats { page_type: PageType::DICTIONARY_PAGE, encoding: PLAIN, count: 1 },
            PageEncodingStats { page_type: PageType::DATA_PAGE, encoding: RLE_DICTIONARY, count: bounds.len() as i32 },
        ])
        .set_total_compressed_size(chunk.len() as i64)
        .set_total_uncompressed_size(uncompressed_bytes as i64)
        .set_num_values(column.len() as i64)
        .set_dictionary_page_offset(Some(0))
        .set_data_page_offset(dictionary_page.compressed_size as i64)
        .set_statistics(statistics)
        .set_unencoded_byte_array_data_bytes(Some(string_bytes))
        .set_definition_level_histogram(histogram(column.len()));
    let summary = ColumnCloseResult {
        bytes_written: chunk.len() as u64,
        rows_written: column.len() as u64,
        metadata: metadata.build()?,
        bloom_filter: None,
        column_index: Some(column_index.build()?),
        offset_index: Some(offset_index.build()),
    };
    Ok(Some((chunk, summary)))
}

/// Returns the order of the pages, given the smallest and largest key of each.
fn boundary_order(bounds: &[[i32; 2]]) -> BoundaryOrder {
    if bounds.is_sorted_by(|a, b| a[0] <= b[0] && a[1] <= b[1]) {
        return BoundaryOrder::ASCENDING;
    }
    let descends = bounds.is_sorted_by(|a, b| a[0] >= b[0] && a[1] >= b[1]);
    if descends { BoundaryOrder::DESCENDING } else { BoundaryOrder::UNORDERED }
}

/// Encodes indices below `entries` in the hybrid of run-length encoding and bit packing (Parquet's "Encodings").
fn encode_indices(mut indices: &[u16], entries: u16, is_optional: bool) -> Vec<u8> {
    let mut page = Vec::new();
    if is_optional {
        // The definition levels are one run, preceded by its size.
        push_run(&mut page, indices.len(), 1, 1);
        page.splice(..0, (page.len() as u32).to_le_bytes());
    }
    let bit_width = (u16::BITS - (entries - 1).leading_zeros()) as usize;
    page.push(bit_width as u8);
    // The position of the byte that counts the packed groups of eight since the last run. It can count 63.
    let mut open_header = None;
    while let [first, ..] = indices {
        let repeats = indices.iter().take_while(|index| *index == first).count();
        if repeats >= 8 || repeats == indices.len() && open_header.is_none() {
            push_run(&mut page, repeats, *first, bit_width);
            open_header = None;
            indices = &indices[repeats..];
            continue;
        }
        let header = open_header.unwrap_or_else(|| {
            page.push(1);
            page.len() - 1
        });
        page[header] += 2;
        open_header = (page[header] >> 1 < 63).then_some(header);
        let (group, rest) = indices.split_at(indices.len().min(8));
        let bits = group.iter().rfold(0, |bits, index| bits << bit_width | u128::from(*index));
        page.extend_from_slice(&bits.to_le_bytes()[..bit_width]);
        indices = rest;
    }
    page
}

fn push_run(page: &mut Vec<u8>, count: usize, value: u16, bit_width: usize) {
    let mut header = count << 1;
    while header >= 0x80 {
        page.push(header as u8 | 0x80);
        header >>= 7;
    }
    page.push(header as u8);
    page.extend_from_slice(&value.to_le_bytes()[..bit_width.div_ceil(8)]);
}
