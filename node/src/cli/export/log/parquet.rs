//! Converts records from JSON to one Parquet file. Every file has the same columns, and all of them allow nulls.
//!
//! The files have no column `day`: readers take it from the folder's name.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context, ensure};
use hyper::body::Bytes;
use parquet::basic::Compression;
use parquet::data_type::{BoolType, ByteArray, ByteArrayType, DoubleType, Int64Type};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::{SerializedColumnWriter, SerializedFileWriter};
use parquet::schema::parser::parse_message_type;
use proffer_api::answers::decision_log::{COLUMNS, ColumnType};
use serde::Deserialize;
use serde_json::value::RawValue;

/// The number of rows in a row group. The job holds one row group of each file uncompressed.
const GROUP_ROWS: usize = 32_768;
/// The place of the column `id`.
const ID: usize = 0;

/// A file that is being written.
pub(super) struct Table {
    file: SerializedFileWriter<Vec<u8>>,
    /// The rows of the next row group, by column.
    columns: Vec<Column>,
    rows: usize,
    /// The last record, from the end of its id on. The records of one decision begin alike.
    last: String,
    /// For each field of `last` that has a value, its end and its column.
    last_values: Vec<(usize, usize)>,
}

/// The values of a column. Only the vectors for its type are used.
struct Column {
    name: &'static str,
    /// The text with which the field begins in JSON.
    key: String,
    kind: ColumnType,
    /// For each row up to the last value, 1 if the row has a value and 0 if it is null.
    levels: Vec<i16>,
    integers: Vec<i64>,
    floats: Vec<f64>,
    booleans: Vec<bool>,
    /// All texts, one after another.
    text: Vec<u8>,
    /// The place of each value in `text`.
    texts: Vec<Range<usize>>,
    /// The column that came after this one in the last record. Records of one type have their fields in the same order.
    next: usize,
}

/// Removes one JSON value from the start of `rest`.
fn next_value<'a, T: Deserialize<'a>>(rest: &mut &'a str) -> anyhow::Result<T> {
    let mut values = serde_json::Deserializer::from_str(rest).into_iter();
    let value = values.next().context("a field of the log record has no value")??;
    *rest = &rest[values.byte_offset()..];
    Ok(value)
}

/// Removes one JSON string from the start of `rest`. Most have no escapes, and need no parser.
fn next_text<'a>(rest: &mut &'a str) -> anyhow::Result<Cow<'a, str>> {
    if let Some(text) = rest.strip_prefix('"')
        && let Some(end) = memchr::memchr2(b'"', b'\\', text.as_bytes())
        && let Some(after) = text[end..].strip_prefix('"')
    {
        *rest = after;
        return Ok(text[..end].into());
    }
    next_value::<String>(rest).map(Cow::Owned)
}

/// Returns the number of bytes with which both texts begin, rounded down to a multiple of 8.
fn common_prefix(left: &[u8], right: &[u8]) -> usize {
    left.as_chunks::<8>().0.iter().zip(right.as_chunks::<8>().0).take_while(|(left, right)| left == right).count() * 8
}

impl Column {
    fn new(name: &'static str, kind: ColumnType) -> Self {
        let (levels, integers, floats, booleans, text, texts) = Default::default();
        Column { name, key: format!("\"{name}\":"), kind, levels, integers, floats, booleans, text, texts, next: 0 }
    }

    /// Returns the column's line in a Parquet schema.
    fn declaration(&self) -> String {
        let (physical, logical) = match self.kind {
            ColumnType::Label | ColumnType::Text => ("BINARY", "(STRING)"),
            ColumnType::Json => ("BINARY", "(JSON)"),
            ColumnType::Time => ("INT64", "(TIMESTAMP(MILLIS,true))"),
            ColumnType::Decimal => ("INT64", "(DECIMAL(18,6))"),
            ColumnType::Integer => ("INT64", ""),
            ColumnType::Float => ("DOUBLE", ""),
            ColumnType::Boolean => ("BOOLEAN", ""),
        };
        format!("OPTIONAL {physical} {} {logical};", self.name)
    }

    /// Moves the value at the start of `rest` into the row with the number `row`. Returns false for null.
    fn read(&mut self, rest: &mut &str, row: usize) -> anyhow::Result<bool> {
        if let Some(after) = rest.strip_prefix("null") {
            *rest = after;
            return Ok(false);
        }
        match self.kind {
            ColumnType::Label | ColumnType::Text => self.push_text(&next_text(rest)?),
            ColumnType::Json => self.push_text(next_value::<&RawValue>(rest)?.get()),
            ColumnType::Time => self.integers.push(next_text(rest)?.parse::<jiff::Timestamp>()?.as_millisecond()),
            ColumnType::Decimal => self.integers.push((next_value::<f64>(rest)? * 1e6).round() as i64),
            ColumnType::Integer => self.integers.push(next_value(rest)?),
            ColumnType::Float => self.floats.push(next_value(rest)?),
            ColumnType::Boolean => self.booleans.push(next_value(rest)?),
        }
        self.levels.resize(row, 0);
        self.levels.push(1);
        Ok(true)
    }

    /// Gives the next row the value of the last one.
    fn repeat(&mut self) {
        self.texts.extend(self.texts.last().cloned());
        self.integers.extend(self.integers.last().copied());
        self.floats.extend(self.floats.last().copied());
        self.booleans.extend(self.booleans.last().copied());
        self.levels.push(1);
    }

    /// Writes the column's part of a row group with `rows` rows, and empties the column.
    fn write(&mut self, mut writer: SerializedColumnWriter<'_>, rows: usize) -> anyhow::Result<()> {
        self.levels.resize(rows, 0);
        let levels = Some(&self.levels[..]);
        match self.kind {
            ColumnType::Label | ColumnType::Text | ColumnType::Json => {
                let text = Bytes::from(std::mem::take(&mut self.text));
                let values: Vec<_> = self.texts.drain(..).map(|place| ByteArray::from(text.slice(place))).collect();
                self.text.reserve(text.len() + text.len() / 8);
                writer.typed::<ByteArrayType>().write_batch(&values, levels, None)
            }
            ColumnType::Time | ColumnType::Decimal | ColumnType::Integer => {
                writer.typed::<Int64Type>().write_batch(&self.integers, levels, None)
            }
            ColumnType::Float => writer.typed::<DoubleType>().write_batch(&self.floats, levels, None),
            ColumnType::Boolean => writer.typed::<BoolType>().write_batch(&self.booleans, levels, None),
        }?;

        self.levels.clear();
        self.integers.clear();
        self.floats.clear();
        self.booleans.clear();
        Ok(writer.close()?)
    }

    fn push_text(&mut self, text: &str) {
        self.texts.push(self.text.len()..self.text.len() + text.len());
        self.text.extend_from_slice(text.as_bytes());
    }
}

impl Table {
    pub(super) fn new() -> anyhow::Result<Self> {
        let columns = COLUMNS.iter().flat_map(|(kind, names)| names.iter().map(|name| Column::new(name, *kind)));
        let columns: Vec<_> = columns.collect();
        let schema = format!("message record {{ {} }}", columns.iter().map(Column::declaration).collect::<String>());

        let mut properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_statistics_enabled(EnabledStatistics::Chunk);
        for Column { name, kind, .. } in &columns {
            properties = properties.set_column_dictionary_enabled((*name).into(), *kind == ColumnType::Label);
            // Records are in no order of any text, so its least and greatest value would help no reader.
            if matches!(kind, ColumnType::Label | ColumnType::Text | ColumnType::Json) {
                properties = properties.set_column_statistics_enabled((*name).into(), EnabledStatistics::None);
            }
        }

        let file = SerializedFileWriter::new(
            Vec::new(),
            Arc::new(parse_message_type(&schema)?),
            Arc::new(properties.build()),
        )?;
        Ok(Table { file, columns, rows: 0, last: String::new(), last_values: Vec::new() })
    }

    /// Adds a record, which is JSON without spaces between its fields.
    ///
    /// # Errors
    /// The record has a field that this release does not know, or a value of another type.
    pub(super) fn push(&mut self, json: &str) -> anyhow::Result<()> {
        self.read_members(json).context(
            "a log record does not match the Parquet columns (use the same version of proffer as the node; if you \
             already do, report this bug)",
        )?;
        self.rows += 1;
        if self.rows == GROUP_ROWS { self.write_group() } else { Ok(()) }
    }

    fn read_members(&mut self, json: &str) -> anyhow::Result<()> {
        let mut after_id = json.strip_prefix(r#"{"id":"#).context("the log record does not begin with its id")?;
        self.columns[ID].read(&mut after_id, self.rows)?;

        // A field is shared only with the comma after it, because a number may go on.
        let shared = common_prefix(self.last.as_bytes(), after_id.as_bytes());
        self.last_values.retain(|(end, _)| *end < shared);
        self.last_values.iter().for_each(|(_, place)| self.columns[*place].repeat());
        after_id.clone_into(&mut self.last);

        let (start, mut last) = self.last_values.last().copied().unwrap_or((0, ID));
        let mut rest = &after_id[start..];
        while let Some(member) = rest.strip_prefix(',') {
            if let Some(day) = member.strip_prefix(r#""day":"#) {
                rest = day;
                next_text(&mut rest)?;
                continue;
            }

            let fits = |place: &usize| member.starts_with(&self.columns[*place].key);
            let place = Some(self.columns[last].next).filter(fits).or_else(|| (0..self.columns.len()).find(fits));
            let place =
                place.with_context(|| format!("unknown field {}", member.split(':').next().unwrap_or(member)))?;

            rest = &member[self.columns[place].key.len()..];
            if self.columns[place].read(&mut rest, self.rows)? {
                self.last_values.push((after_id.len() - rest.len(), place));
            }
            self.columns[std::mem::replace(&mut last, place)].next = place;
        }

        ensure!(rest == "}", "the log record is not a JSON object");
        Ok(())
    }

    fn write_group(&mut self) -> anyhow::Result<()> {
        let mut group = self.file.next_row_group()?;
        let rows = std::mem::take(&mut self.rows);
        for column in &mut self.columns {
            column.write(group.next_column()?.context("the Parquet schema lacks a column; report this bug")?, rows)?;
        }
        self.last_values.clear();
        group.close()?;
        Ok(())
    }

    /// Returns the content of the file.
    pub(super) fn finish(mut self) -> anyhow::Result<Vec<u8>> {
        if self.rows > 0 {
            self.write_group()?;
        }
        Ok(self.file.into_inner()?)
    }
}
