//! Converts records from JSON to one Parquet file. Every file has the same columns, and all of them allow nulls.
//!
//! The files have no column `day`: readers take it from the folder's name.

use std::fmt;
use std::sync::Arc;

use anyhow::Context;
use hyper::body::Bytes;
use parquet::basic::Compression;
use parquet::data_type::{BoolType, ByteArray, ByteArrayType, DoubleType, Int64Type};
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use proffer_api::answers::decision_log::{COLUMNS, ColumnType};
use serde::de::{Deserializer, Error, IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The rows of one file, by column.
pub(super) struct Table {
    columns: Vec<Column>,
    rows: usize,
}

/// The values of a column. Only the vectors for its type are used.
struct Column {
    name: &'static str,
    kind: ColumnType,
    /// For each row up to the last value, 1 if the row has a value and 0 if it is null.
    levels: Vec<i16>,
    integers: Vec<i64>,
    floats: Vec<f64>,
    booleans: Vec<bool>,
    /// All texts, one after another.
    text: Vec<u8>,
    /// The end of each text in `text`.
    text_ends: Vec<usize>,
    /// The column that came after this one in the last record. Records of one type have their members in the same order.
    next: usize,
}

/// A JSON string. It is borrowed unless it has escapes.
#[derive(serde::Deserialize)]
struct Text<'a>(#[serde(borrow)] std::borrow::Cow<'a, str>);

impl Column {
    fn new(name: &'static str, kind: ColumnType) -> Self {
        let (levels, integers, floats, booleans, text, text_ends) = Default::default();
        Column { name, kind, levels, integers, floats, booleans, text, text_ends, next: 0 }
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

    /// Reads the value of a member into the row with the number `row`.
    fn read<'de, A: MapAccess<'de>>(&mut self, members: &mut A, row: usize) -> Result<(), A::Error> {
        let added = match self.kind {
            ColumnType::Label | ColumnType::Text => {
                members.next_value::<Option<Text>>()?.map(|text| self.push_text(&text.0))
            }
            ColumnType::Json => members.next_value::<Option<&RawValue>>()?.map(|json| self.push_text(json.get())),
            ColumnType::Time => {
                let time = members.next_value::<Option<&str>>()?.map(str::parse::<jiff::Timestamp>);
                time.transpose().map_err(A::Error::custom)?.map(|time| self.integers.push(time.as_millisecond()))
            }
            ColumnType::Decimal => {
                members.next_value::<Option<f64>>()?.map(|number| self.integers.push((number * 1e6).round() as i64))
            }
            ColumnType::Integer => members.next_value::<Option<i64>>()?.map(|number| self.integers.push(number)),
            ColumnType::Float => members.next_value::<Option<f64>>()?.map(|number| self.floats.push(number)),
            ColumnType::Boolean => members.next_value::<Option<bool>>()?.map(|flag| self.booleans.push(flag)),
        };
        if added.is_some() {
            self.levels.resize(row, 0);
            self.levels.push(1);
        }
        Ok(())
    }

    fn push_text(&mut self, text: &str) {
        self.text.extend_from_slice(text.as_bytes());
        self.text_ends.push(self.text.len());
    }
}

impl Table {
    pub(super) fn new() -> Self {
        let columns = COLUMNS.iter().flat_map(|(kind, names)| names.iter().map(|name| Column::new(name, *kind)));
        Table { columns: columns.collect(), rows: 0 }
    }

    /// Adds a record.
    ///
    /// # Errors
    /// The record has a member that this release does not know, or a value of another type.
    pub(super) fn push(&mut self, json: &str) -> anyhow::Result<()> {
        let read = serde_json::Deserializer::from_str(json).deserialize_map(&mut *self);
        self.rows += 1;
        read.context("a record does not fit the Parquet columns (does the node run a newer version?)")
    }

    /// Returns the content of the file, which has one row group.
    pub(super) fn finish(self) -> anyhow::Result<Vec<u8>> {
        let schema =
            format!("message record {{ {} }}", self.columns.iter().map(Column::declaration).collect::<String>());
        let mut properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_statistics_enabled(EnabledStatistics::Chunk);
        for column in self.columns.iter().filter(|column| column.kind != ColumnType::Label) {
            properties = properties.set_column_dictionary_enabled(column.name.into(), false);
        }
        let mut file = SerializedFileWriter::new(
            Vec::new(),
            Arc::new(parse_message_type(&schema)?),
            Arc::new(properties.build()),
        )?;
        let mut group = file.next_row_group()?;
        for Column { kind, mut levels, integers, floats, booleans, text, text_ends, .. } in self.columns {
            levels.resize(self.rows, 0);
            let (mut writer, levels) =
                (group.next_column()?.context("the schema has every column")?, Some(&levels[..]));
            match kind {
                ColumnType::Label | ColumnType::Text | ColumnType::Json => {
                    let (text, mut start) = (Bytes::from(text), 0);
                    let slice = |end| ByteArray::from(text.slice(std::mem::replace(&mut start, end)..end));
                    writer.typed::<ByteArrayType>().write_batch(
                        &text_ends.into_iter().map(slice).collect::<Vec<_>>(),
                        levels,
                        None,
                    )
                }
                ColumnType::Time | ColumnType::Decimal | ColumnType::Integer => {
                    writer.typed::<Int64Type>().write_batch(&integers, levels, None)
                }
                ColumnType::Float => writer.typed::<DoubleType>().write_batch(&floats, levels, None),
                ColumnType::Boolean => writer.typed::<BoolType>().write_batch(&booleans, levels, None),
            }?;
            writer.close()?;
        }
        group.close()?;
        Ok(file.into_inner()?)
    }
}

impl<'de> Visitor<'de> for &mut Table {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a record of the decision log")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let mut last = self.columns.len() - 1;
        while let Some(name) = members.next_key::<&str>()? {
            if name == "day" {
                members.next_value::<IgnoredAny>()?;
                continue;
            }
            let guess = Some(self.columns[last].next).filter(|guess| self.columns[*guess].name == name);
            let place = guess.or_else(|| self.columns.iter().position(|column| column.name == name));
            let place = place.ok_or_else(|| A::Error::custom(format!("unknown member {name:?}")))?;
            self.columns[place].read(&mut members, self.rows)?;
            self.columns[std::mem::replace(&mut last, place)].next = place;
        }
        Ok(())
    }
}
