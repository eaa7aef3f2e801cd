//! A file of any format as numbered lines of JSON, by kind.

use std::io::{BufRead, Read, Write};

use anyhow::{anyhow, bail, ensure};
use proffer_api::limits::{BULK_BODY_BYTES_MAX, CATALOGUE_DEPTH_MAX};
use proffer_api::wire::value;
use serde_json::Value;

use super::columns;
use super::declared::Tenant;
use super::kind::Kind;
use super::options::Options;
use super::records::Header;
use super::render::Template;
use super::source::{Format, Reader, Source};
use super::survey::Survey;
use crate::client::Client;

pub(super) struct Line {
    /// The line in the file, or the place in a JSON list, from 1.
    pub number: usize,
    /// The JSON, or the faults that prevent it.
    pub json: Result<Vec<u8>, Vec<String>>,
}

pub(super) type Lines<'a> = Box<dyn Iterator<Item = anyhow::Result<Line>> + 'a>;

pub(super) struct Input<'a> {
    pub source: &'a Source,
    /// The parts in the order of writing. Only a JSON file has several.
    pub parts: Vec<Part<'a>>,
}

/// The lines of one kind.
pub(super) struct Part<'a> {
    pub kind: Kind,
    pub content: Content<'a>,
    /// True if a line's validity may depend on other lines of the file.
    pub is_linked: bool,
    /// True if each line is known to be another profile's. Then the order of writes does not matter.
    pub has_distinct_customers: bool,
}

pub(super) enum Content<'a> {
    Table(&'a Header, Template),
    Ndjson,
    Items(Vec<Value>),
}

impl<'a> Input<'a> {
    /// Loads a JSON file, or plans the columns of a table.
    pub async fn read(
        client: &Client,
        source: &'a Source,
        options: &Options,
        prints_columns: bool,
    ) -> anyhow::Result<Input<'a>> {
        if source.format == Format::Json {
            return Ok(Input { source, parts: read_json(source, options)? });
        }
        let kind = source.kind(options)?;
        let is_rows = matches!(kind, Kind::Rows(_));
        let tenant = if is_rows || source.format == Format::Csv {
            Tenant::fetch(client, &kind).await?
        } else {
            Tenant::default()
        };
        let (mut content, mut has_distinct_customers) = (Content::Ndjson, false);
        if let Some(header) = source.header() {
            if is_rows && tenant.schemas.is_empty() {
                eprintln!(
                    "{source}: warning: this key may not read the schema, so types come from --type and the cells"
                );
            }
            let surveys = Survey::of_table(header, source.open("reading")?)?;
            let columns = columns::plan(header, &surveys, &kind, &tenant, options)?;
            has_distinct_customers = kind == Kind::Profiles
                && columns.iter().any(|column| column.declared.is_key && surveys[column.index].is_distinct);
            if prints_columns {
                writeln!(
                    std::io::stdout(),
                    "{source}: {kind}; {}\n{}",
                    header.assumption(),
                    columns::describe(&columns)
                )?;
            }
            for column in &columns {
                if let Some(warning) = &column.warning {
                    eprintln!("{source}: warning: column {:?}: {warning}", column.name);
                }
            }
            content = Content::Table(header, Template::new(columns, options.replace && kind == Kind::Profiles));
        }
        // Reference rows share a limit on their number.
        let is_linked =
            matches!(kind, Kind::Entity(_)) || tenant.schemas.iter().any(|schema| schema["entityType"] == "reference");
        Ok(Input { source, parts: vec![Part { kind, content, is_linked, has_distinct_customers }] })
    }
}

impl Content<'_> {
    /// Reads the lines from the start.
    pub fn lines(&self, source: &Source, activity: &str) -> anyhow::Result<Lines<'_>> {
        Ok(match self {
            Content::Table(header, template) => {
                let mut records = header.records(source.open(activity)?)?;
                lines_from(move || {
                    Ok(records.advance()?.then(|| {
                        let cells = header.cells(&records).map_err(|fault| vec![fault]);
                        Line { number: records.line, json: cells.and_then(|cells| template.render(&cells)) }
                    }))
                })
            }
            Content::Ndjson => read_ndjson(source.open(activity)?),
            Content::Items(items) => Box::new(
                items.iter().zip(1..).map(|(item, number)| Ok(Line { number, json: Ok(serde_json::to_vec(item)?) })),
            ),
        })
    }
}

fn lines_from<'a>(mut next: impl FnMut() -> anyhow::Result<Option<Line>> + 'a) -> Lines<'a> {
    Box::new(std::iter::from_fn(move || next().transpose()).fuse())
}

/// Passes lines on as they are written. The node parses them.
fn read_ndjson(mut reader: Reader) -> Lines<'static> {
    let mut number = 0;
    lines_from(move || {
        loop {
            let mut json = Vec::new();
            number += 1;
            if reader.by_ref().take(BULK_BODY_BYTES_MAX as u64).read_until(b'\n', &mut json)? == 0 {
                return Ok(None);
            }
            ensure!(json.len() < BULK_BODY_BYTES_MAX, "line {number} is too long: NDJSON has one object a line");
            json.truncate(json.trim_ascii_end().len());
            if !json.is_empty() {
                return Ok(Some(Line { number, json: Ok(json) }));
            }
        }
    })
}

fn read_json(source: &Source, options: &Options) -> anyhow::Result<Vec<Part<'static>>> {
    let mut text = Vec::new();
    source.open("reading")?.read_to_end(&mut text)?;
    // The node's parser refuses a member that appears twice; `serde_json` would drop one.
    value::read_nested(&text, CATALOGUE_DEPTH_MAX).map_err(|problem| anyhow!(problem.detail()))?;
    let part =
        |kind, items| Part { kind, content: Content::Items(items), is_linked: true, has_distinct_customers: false };
    match serde_json::from_slice(&text)? {
        Value::Array(items) => Ok(vec![part(source.kind(options)?, items)]),
        Value::Object(kinds) => {
            let mut parts = Vec::with_capacity(kinds.len());
            for (kind, items) in kinds {
                let Value::Array(items) = items else { bail!("member {kind:?} must be a list") };
                parts.push(part(Kind::parse(&kind)?, items));
            }
            parts.sort_by_key(|part| part.kind.place());
            Ok(parts)
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            bail!("must be a list, or an object of lists by kind")
        }
    }
}
