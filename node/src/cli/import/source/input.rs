//! Files of any format as numbered lines of JSON, by kind.

use std::io::{BufRead, Read, Write};

use anyhow::{anyhow, bail, ensure};
use proffer_api::answers::Attribute;
use proffer_api::limits::{BULK_BODY_BYTES_MAX, CATALOG_DEPTH_MAX};
use proffer_api::wire::value;
use proffer_engine::catalog::EntityKind;
use serde_json::Value;

use super::records::{Header, Records};
use crate::cli::import::columns::{self, Column};
use crate::cli::import::declared::{Earlier, Tenant};
use crate::cli::import::kind::Kind;
use crate::cli::import::options::Options;
use crate::cli::import::plan::{Plan, Table};
use crate::cli::import::render::Template;
use crate::cli::import::source::{Format, Reader, Source};
use crate::cli::import::survey::Survey;
use crate::cli::import::{quoted, quoted_few};
use crate::client::Client;

pub(crate) struct Line {
    /// The line number in the file, or the position in a JSON list, counted from 1.
    pub number: usize,
    /// The line as JSON, or the errors that prevent its conversion.
    pub json: Result<Vec<u8>, Vec<String>>,
}

pub(crate) type Lines<'a> = Box<dyn Iterator<Item = anyhow::Result<Line>> + 'a>;

/// The state of reading the files of one `proffer import` command.
pub(crate) struct Input<'a> {
    pub client: &'a Client,
    pub options: &'a Options,
    pub prints_columns: bool,
    /// True if one of the files is a table of profiles.
    pub has_profiles: bool,
    pub parts: Vec<FilePart<'a>>,
    /// The schemas and attributes that the parts added so far will write.
    pub earlier: Earlier,
}

/// The lines of one kind in one file. Only a JSON file has several parts.
pub(crate) struct FilePart<'a> {
    pub source: &'a Source,
    pub kind: Kind,
    pub content: Content<'a>,
    /// True for entities and reference rows. It is set once the schemas of all files are known.
    pub is_catalog: bool,
    /// True if each line is known to be for a different profile, so that the order of writes does not matter.
    pub has_distinct_customers: bool,
    /// The index of the column of customer ids, in a table of profiles.
    pub id_column: Option<usize>,
}

pub(crate) enum Content<'a> {
    Table(&'a Header, Template),
    Ndjson,
    Items(Vec<Value>),
}

impl<'a> Input<'a> {
    /// Reads a file, and adds one [`FilePart`] for each kind of line in the file.
    pub async fn add(&mut self, source: &'a Source) -> anyhow::Result<()> {
        let parts = if source.format == Format::Json {
            read_json(source, self.options)?
        } else {
            vec![self.read(source).await?]
        };
        for part in parts.iter().filter(|part| part.kind == Kind::Entity(EntityKind::Schema)) {
            for line in part.content.lines(source, "reading")? {
                let schema = line?.json.ok().and_then(|json| serde_json::from_slice::<Value>(&json).ok());
                self.earlier.schemas.extend(schema);
            }
        }
        self.parts.extend(parts);
        Ok(())
    }

    /// Returns the single part of a CSV or NDJSON file. For CSV, also chooses the field and type of each column.
    async fn read(&mut self, source: &'a Source) -> anyhow::Result<FilePart<'a>> {
        let options = self.options;
        let kind = source.kind(options)?;
        let is_rows = matches!(kind, Kind::Rows(_));
        let tenant = if is_rows || source.format == Format::Csv {
            Tenant::fetch(self.client, &kind, &self.earlier).await?
        } else {
            Tenant::default()
        };

        let mut content = Content::Ndjson;
        let mut has_distinct_customers = false;
        let mut id_column = None;
        if let Some(header) = source.header() {
            if tenant.is_schema_hidden {
                eprintln!(
                    "{source}: warning: this key may not read the schema, so types come from --type and the cells; \
                     to use the schema's types, use a key that also has the role viewer"
                );
            }

            let mut surveys = Survey::of_table(header, source.open("reading")?, options)?;
            // In these kinds, a customer's rows add up and do not replace each other.
            if matches!(kind, Kind::History | Kind::OptOuts) {
                surveys.iter_mut().for_each(|survey| survey.repeated = None);
            }

            let table =
                Table { header, surveys: &surveys, kind: &kind, tenant: &tenant, has_profiles: self.has_profiles };
            let Plan { columns, skipped } = table.plan(options)?;
            let key = columns.iter().find(|column| column.declared.is_key && kind == Kind::Profiles);
            id_column = key.map(|column| column.index);
            has_distinct_customers = id_column.is_some_and(|index| surveys[index].is_distinct);

            if self.prints_columns {
                writeln!(
                    std::io::stdout(),
                    "{source}: {kind}; {}\n{}",
                    header.assumption(),
                    columns::describe(&columns)
                )?;
            }
            if !options.conditions.is_empty() && surveys[0].values.is_empty() {
                eprintln!("{source}: warning: no row matches --where; check the spelling of its value");
            }
            if !skipped.is_empty() {
                let names = if self.prints_columns { quoted(&skipped) } else { quoted_few(&skipped) };
                eprintln!("{source}: skipped columns: {names}");
            }

            for column in &columns {
                if let ([_, name], Kind::Profiles, filled @ 1..) =
                    (&column.declared.path[..], &kind, surveys[column.index].filled())
                {
                    let types = [(column.conversion.to.to_string().into(), filled as u64)].into();
                    self.earlier.attributes.push(Attribute { name: name.clone(), types });
                }
                if let Some(warning) = &column.warning {
                    eprintln!("{source}: warning: column {:?}: {warning}", column.name);
                }
            }
            content = Content::table(header, columns, &kind, options);
        }

        Ok(FilePart { source, kind, content, is_catalog: false, has_distinct_customers, id_column })
    }
}

impl<'a> Content<'a> {
    pub fn table(header: &'a Header, columns: Vec<Column>, kind: &Kind, options: &Options) -> Self {
        Content::Table(header, Template::new(columns, options.replace && *kind == Kind::Profiles))
    }

    /// Returns an iterator over the content's lines as JSON. `activity` labels the progress bar.
    pub fn lines(&self, source: &Source, activity: &str) -> anyhow::Result<Lines<'_>> {
        Ok(match self {
            Content::Table(header, template) if header.group.is_some() => {
                read_groups(header, template, header.records(source.open(activity)?)?)?
            }
            Content::Table(header, template) => {
                let mut records = header.records(source.open(activity)?)?;
                lines_from(move || {
                    Ok(header.advance(&mut records)?.then(|| {
                        let cells = header.cells(&records).map_err(|fault| vec![fault]);
                        Line { number: records.line, json: cells.and_then(|cells| template.render(&cells, &[])) }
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

/// Returns one JSON line for each run of consecutive records with the same value in the `--group-by` column.
fn read_groups<'a>(header: &'a Header, template: &'a Template, mut records: Records) -> anyhow::Result<Lines<'a>> {
    let mut has_record = header.advance(&mut records)?;
    Ok(lines_from(move || {
        if !has_record {
            return Ok(None);
        }

        let number = records.line;
        let value = header.group_of(&records);
        let mut rows = Vec::new();
        while rows.is_empty() || has_record && value.is_some() && header.group_of(&records) == value {
            rows.push(header.cells(&records).map(|cells| cells.into_iter().map(str::to_owned).collect::<Vec<_>>()));
            has_record = header.advance(&mut records)?;
        }

        let rows = rows.into_iter().collect::<Result<Vec<_>, _>>().map_err(|fault| vec![fault]);
        let json = rows.and_then(|rows| {
            let rows: Vec<Vec<&str>> = rows.iter().map(|row| row.iter().map(String::as_str).collect()).collect();
            template.render(&rows[0], &rows[1..])
        });
        Ok(Some(Line { number, json }))
    }))
}

/// Returns the non-empty lines of an NDJSON file without parsing them.
fn read_ndjson(mut reader: Reader) -> Lines<'static> {
    let mut number = 0;
    lines_from(move || {
        loop {
            let mut json = Vec::new();
            number += 1;
            if reader.by_ref().take(BULK_BODY_BYTES_MAX as u64).read_until(b'\n', &mut json)? == 0 {
                return Ok(None);
            }
            ensure!(
                json.len() < BULK_BODY_BYTES_MAX,
                "line {number} reaches the limit of {BULK_BODY_BYTES_MAX} bytes; put each JSON object on its own line"
            );
            json.truncate(json.trim_ascii_end().len());
            if !json.is_empty() {
                return Ok(Some(Line { number, json: Ok(json) }));
            }
        }
    })
}

fn read_json<'a>(source: &'a Source, options: &Options) -> anyhow::Result<Vec<FilePart<'a>>> {
    let mut text = Vec::new();
    source.open("reading")?.read_to_end(&mut text)?;
    // The node's parser refuses a field that appears twice; `serde_json` would drop one.
    value::read_nested(&text, CATALOG_DEPTH_MAX).map_err(|problem| anyhow!(problem.detail()))?;
    let part = |kind, items| FilePart {
        source,
        kind,
        content: Content::Items(items),
        is_catalog: false,
        has_distinct_customers: false,
        id_column: None,
    };
    match serde_json::from_slice(&text)? {
        Value::Array(items) => Ok(vec![part(source.kind(options)?, items)]),
        Value::Object(kinds) => {
            let mut parts = Vec::with_capacity(kinds.len());
            for (kind, items) in kinds {
                ensure!(
                    kind != "settings",
                    "the file has settings, which `proffer import` does not write; \
                     use `proffer catalog apply`, or remove them"
                );
                let Value::Array(items) = items else { bail!("the field {kind:?} must be a list") };
                parts.push(part(Kind::parse(&kind)?, items));
            }
            Ok(parts)
        }
        _ => bail!("the file must contain a JSON list, or an object with a list for each kind, such as offers"),
    }
}
