//! Sends the files to the node twice: as a dry run, then to be written.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, bail, ensure};
use proffer_api::answers::{BadLine, ChangeSetLink, Imported, ImportedCatalog};
use proffer_api::limits::{BAD_LINES_MAX, BULK_LINES_MAX};
use proffer_api::wire::value;
use proffer_engine::catalog::EntityKind;

use super::by_customer::ByCustomer;
use super::call::{post, post_with_attempts};
use super::cell::{close, write_text};
use super::faults::Faults;
use super::kind::Kind;
use super::{is_live, print_change_set};
use crate::cli::import::source::input::{Content, FilePart, Line, Lines};
use crate::client::{Client, Problem, describe, typed};

/// Body size, in bytes, at which no more lines are added to a call. Small calls keep the node's memory low.
const CHUNK_BYTES: usize = 1024 * 1024;
const CHUNK_LINES: usize = 2_500;
/// Maximum number of concurrent calls when order does not matter. The node parses one call while it writes another.
const CALLS_MAX: usize = 2;
/// Maximum size, in bytes, of the call that holds the catalog. It is below the node's limit for catalog imports.
const CATALOG_BYTES_MAX: usize = 255 * 1024 * 1024;
/// Maximum size, in bytes, of a JSON list of customer data that is checked together with the catalog.
const LISTED_BYTES_MAX: usize = 30 * 1024 * 1024;
/// Maximum size, in bytes, of a file of opt-outs or rows that is checked together with the entities of other files.
const REFERRING_BYTES_MAX: usize = 4 * CHUNK_BYTES;
/// The note by which a dry run announces a draft.
const DRAFT_NOTE: &str = "This tenant requires approval, so the import will save its catalog changes as a draft.";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Check,
    Write,
}

/// The index of a file's [`FilePart`], and the line numbers from that part that a call contains.
type Sent = (usize, Vec<usize>);
/// The index of a file's [`FilePart`], and all lines of that part.
type Loaded = (usize, Vec<Line>);

pub(super) struct Upload<'a> {
    client: &'a Client,
    /// The parts of all input files, sorted by kind. A part holds the records of one kind from one file.
    parts: &'a [FilePart<'a>],
    replace: bool,
    /// True if the node may skip the opt-outs of erased customers.
    pub skips_erased: bool,
    pub faults: Faults,
    /// The parts whose lines may refer to each other, and are therefore validated together in one call.
    together: Vec<Loaded>,
    /// The number of lines that passed validation, for each entry of `parts`.
    valid: Vec<usize>,
    /// The number of lines of history or opt-outs that the node has skipped since this was last reset.
    unchanged: usize,
    /// The history lines that a repeated call has found unchanged. An earlier attempt may have written them.
    found_on_retry: Arc<AtomicUsize>,
    /// The lines of each part of history, which the check has read and the write sends in another order.
    history: BTreeMap<usize, ByCustomer>,
    pub warnings: BTreeSet<String>,
    /// The change set that the write of the catalog has made.
    change_set: Option<ChangeSetLink>,
    /// True if the last call with the catalog changed nothing.
    is_catalog_unchanged: bool,
    /// True if the dry run of the catalog shows that a name in an opt-out may change its meaning.
    may_rename: bool,
    /// True if some customer data was not written, because the change set is a draft.
    pub has_waiting_lines: bool,
}

impl<'a> Upload<'a> {
    pub fn new(client: &'a Client, parts: &'a [FilePart<'a>], replace: bool, keeps_rejected: bool) -> Self {
        let faults = Faults::new(parts.len(), keeps_rejected);
        let valid = vec![0; parts.len()];
        let together = Vec::new();
        let history = BTreeMap::new();
        Upload {
            client,
            parts,
            replace,
            skips_erased: false,
            faults,
            together,
            valid,
            unchanged: 0,
            found_on_retry: Arc::default(),
            history,
            warnings: BTreeSet::new(),
            change_set: None,
            is_catalog_unchanged: false,
            may_rename: false,
            has_waiting_lines: false,
        }
    }

    /// Finds the invalid lines with a dry run. The catalog goes in one call, with the customer data that fits.
    pub async fn validate(&mut self) -> anyhow::Result<()> {
        let mut together: Vec<Loaded> = Vec::new();
        let mut bytes_left = CATALOG_BYTES_MAX;
        let mut lines_left = BULK_LINES_MAX;
        let has_entities = self.parts.iter().any(|part| matches!(part.kind, Kind::Entity(_)));

        for (index, FilePart { source, kind, content, is_catalog, .. }) in self.parts.iter().enumerate() {
            let bytes = match content {
                _ if *is_catalog => bytes_left,
                _ if !has_entities || *kind == Kind::Profiles => continue,
                Content::Items(_) => bytes_left.min(LISTED_BYTES_MAX),
                Content::Table(..) | Content::Ndjson => bytes_left.min(REFERRING_BYTES_MAX),
            };

            let mut rest = content.lines(source, "checking").with_context(|| format!("cannot read {source}"))?;
            let lines = take_chunk(&mut rest, bytes, lines_left).with_context(|| format!("cannot read {source}"))?;
            if rest.next().is_none() {
                bytes_left = bytes_left.saturating_sub(lines.iter().map(size).sum());
                lines_left -= lines.len();
                self.keep_history(index, &lines)?;
                together.push((index, lines));
            } else if *is_catalog {
                bail!("{source} has too many {kind} for one command; split the file, and import each part separately");
            }
        }

        if !together.is_empty() {
            self.validate_together(&together).await?;
        }
        for part in (0..self.parts.len()).filter(|part| together.iter().all(|(linked, _)| linked != part)) {
            ensure!(
                !self.may_rename || self.parts[part].kind != Kind::OptOuts,
                "{} has too many opt-outs for a command that may rename offers, categories or channels; \
                 import the opt-outs first, with ids or the current names",
                self.parts[part].source
            );
            let checked = self.stream(part, Pass::Check).await;
            self.valid[part] = checked.with_context(|| format!("cannot check {}", self.parts[part].source))?;
        }
        self.together = together;
        Ok(())
    }

    /// Finds the invalid lines of schemas with a dry run. Schemas refer to no other kind, so they can be checked alone.
    pub async fn validate_schemas(&mut self) -> anyhow::Result<()> {
        let mut schemas: Vec<Loaded> = Vec::new();
        for (index, FilePart { source, kind, content, .. }) in self.parts.iter().enumerate() {
            if *kind == Kind::Entity(EntityKind::Schema) {
                schemas.push((index, content.lines(source, "checking")?.collect::<anyhow::Result<_>>()?));
            }
        }
        if schemas.is_empty() { Ok(()) } else { self.validate_together(&schemas).await }
    }

    async fn validate_together(&mut self, parts: &[Loaded]) -> anyhow::Result<()> {
        for (part, lines) in parts {
            self.add_unreadable(*part, lines);
            // One line that is no JSON would spoil the whole body.
            for line in lines {
                if let Ok(Err(problem)) = line.json.as_deref().map(value::read) {
                    self.faults.add(*part, line.number, problem.detail());
                }
            }
        }
        // A line may refer to one that is rejected, so the rest is checked again until it passes.
        while self.send_together(parts, Pass::Check).await? > 0 && self.faults.is_exhaustive {}
        self.faults.print(self.parts);
        Ok(())
    }

    /// Sends the lines of several parts in one call, except the lines known to be invalid. Returns the number of lines
    /// that the node refuses.
    async fn send_together(&mut self, parts: &[Loaded], pass: Pass) -> anyhow::Result<usize> {
        let mut lists = BTreeMap::<String, Vec<u8>>::new();
        let mut sent = Vec::new();
        for (part, lines) in parts {
            let numbers =
                self.append_good(*part, lines, b',', lists.entry(self.parts[*part].kind.to_string()).or_default());
            self.valid[*part] = numbers.len();
            sent.push((*part, numbers));
        }

        let mut body = vec![b'{'];
        for (kind, list) in lists {
            write_text(&kind, &mut body);
            body.extend_from_slice(b":[");
            body.extend(list);
            close(b']', &mut body);
            body.push(b',');
        }
        close(b'}', &mut body);

        let answer = post(self.client, &self.url("/import", pass), "application/json", body).await;
        let mut answer = answer.and_then(|answer| typed::<ImportedCatalog>(&answer));
        self.change_set = answer.as_mut().ok().and_then(|answer| answer.change_set.take());
        let is_unchanged =
            |kind: &Imported| kind.kind == "opt-outs" || kind.created == 0 && kind.updated == kind.unchanged;
        self.is_catalog_unchanged = answer.as_ref().is_ok_and(|answer| answer.kinds.iter().all(is_unchanged));
        self.may_rename = answer.as_ref().is_ok_and(|answer| answer.kinds.iter().any(may_rename));
        self.record(answer.map(|answer| answer.kinds), &sent)
    }

    /// Writes the valid lines: profiles and opt-outs, then the catalog, then the customer data that may depend on it.
    pub async fn write(&mut self) -> anyhow::Result<()> {
        self.warnings.clear();
        let parts = self.parts;
        // Only the node knows what a name will mean, so it gets opt-outs with the catalog, and writes them first.
        let mut catalog = std::mem::take(&mut self.together);
        catalog.retain(|(part, _)| parts[*part].is_catalog || parts[*part].kind == Kind::OptOuts);

        let mut later = Vec::new();
        for (part, FilePart { kind, .. }) in parts.iter().enumerate() {
            match kind {
                _ if catalog.iter().any(|(loaded, _)| *loaded == part) => {}
                Kind::Profiles | Kind::OptOuts => self.write_part(part).await?,
                Kind::Entity(_) | Kind::Rows(_) | Kind::History => later.push(part),
            }
        }

        let is_written = catalog.is_empty() || self.write_catalog(&catalog).await?;
        for part in later {
            let waiting = self.valid[part];
            if is_written || waiting == 0 {
                self.write_part(part).await?;
            } else {
                let FilePart { source, kind, .. } = &parts[part];
                eprintln!("{source}: {kind} NOT written: {waiting} of {waiting}");
                self.has_waiting_lines = true;
            }
        }
        Ok(())
    }

    /// Sends all entities and reference rows with their opt-outs. Returns false if the change set waits for approval.
    async fn write_catalog(&mut self, catalog: &[Loaded]) -> anyhow::Result<bool> {
        self.unchanged = 0;
        let refused = self.send_together(catalog, Pass::Write).await?;
        self.faults.print(self.parts);
        ensure!(refused == 0, "the node rejected lines that had passed validation; correct the errors above");

        self.warnings.remove(DRAFT_NOTE);
        let is_written = self.change_set.as_ref().is_none_or(is_live);
        let state = if is_written { "written" } else { "drafted" };
        let mut sources = Vec::new();
        let mut opt_outs = 0;
        for (part, _) in catalog {
            if self.parts[*part].is_catalog {
                self.print_count(*part, if self.is_catalog_unchanged { "unchanged" } else { state });
            } else {
                sources.push(self.parts[*part].source.to_string());
                opt_outs += self.valid[*part];
            }
        }

        if !sources.is_empty() {
            self.print_written(&sources.join(", "), &Kind::OptOuts, opt_outs);
        }
        if let Some(set) = &self.change_set {
            print_change_set(self.client, set);
        }
        Ok(is_written)
    }

    async fn write_part(&mut self, part: usize) -> anyhow::Result<()> {
        self.unchanged = 0;
        self.found_on_retry = Arc::default();
        let sent = self.stream(part, Pass::Write).await?;
        let FilePart { source, kind, .. } = &self.parts[part];
        self.print_written(&source.to_string(), kind, sent);
        Ok(())
    }

    /// Prints how many of the `sent` lines the node has written and skipped.
    fn print_written(&self, source: &str, kind: &Kind, sent: usize) {
        let skipped = self.unchanged;
        eprintln!("{source}: {kind} written: {}", sent.saturating_sub(skipped));

        let uncertain = self.found_on_retry.load(Ordering::Relaxed);
        if uncertain > 0 {
            eprintln!(
                "{source}: the node was busy, so some lines were sent twice; up to {uncertain} of the written lines may \
                 have been imported before, or may have added nothing. No action is needed"
            );
        }

        if skipped > 0 && *kind == Kind::OptOuts {
            eprintln!("{source}: opt-outs skipped because their customers were erased: {skipped}");
        } else if skipped > 0 {
            let advice = "no action is needed for records that were imported before, have arrived as live calls, or \
                precede their customer's erasure. If a warning below reports events that no behavioral metric counts, \
                create the metric and import again. If other new records are missing, import only those, each with a \
                unique id";
            eprintln!("{source}: lines that added nothing: {skipped}; {advice}");
        }
    }

    /// Sends a part in chunks, and returns the number of its valid lines. The next chunk is read while calls are in
    /// flight.
    async fn stream(&mut self, part: usize, pass: Pass) -> anyhow::Result<usize> {
        let FilePart { source, kind, content, has_distinct_customers, .. } = &self.parts[part];
        let mut lines = match self.history.remove(&part) {
            Some(checked) => checked.into_lines(format!("writing {source}"))?,
            None => content.lines(source, if pass == Pass::Check { "checking" } else { "writing" })?,
        };

        let is_unordered = pass == Pass::Check || *kind == Kind::History || *has_distinct_customers;
        let calls_max = if is_unordered { CALLS_MAX } else { 1 };
        let mut next = take_chunk(&mut lines, CHUNK_BYTES, CHUNK_LINES)?;
        let mut calls = VecDeque::new();
        let mut good = 0;

        loop {
            while calls.len() < calls_max && !next.is_empty() {
                let (call, sent) = self.prepare(part, &next, pass);
                calls.push_back((tokio::spawn(call), sent, next));
                next = take_chunk(&mut lines, CHUNK_BYTES, CHUNK_LINES)?;
            }

            let Some((call, sent, chunk)) = calls.pop_front() else { return Ok(good) };
            self.add_unreadable(part, &chunk);
            if pass == Pass::Check {
                self.keep_history(part, &chunk)?;
            }

            let (refused, mut is_rest_written) = self.record_chunk(call.await?, sent)?;
            if refused >= BAD_LINES_MAX && (pass == Pass::Write || self.faults.is_exhaustive) {
                // The node lists every bad line of a call this small.
                is_rest_written = true;
                for piece in chunk.chunks(BAD_LINES_MAX) {
                    let (call, sent) = self.prepare(part, piece, pass);
                    is_rest_written &= self.record_chunk(call.await, sent)?.1;
                }
            }

            self.faults.print(self.parts);
            // Only a shard knows of some errors, such as a merged id. They must not keep the rest of the file out.
            ensure!(
                pass == Pass::Check || is_rest_written,
                "the node rejected lines that had passed validation; correct the errors above"
            );
            good += chunk.iter().filter(|line| !self.faults.is_bad(part, line.number)).count();
        }
    }

    /// Returns true if the checked history has an order.
    pub fn has_orders(&self) -> bool {
        self.history.values().any(|lines| lines.has_orders)
    }

    /// Keeps the lines for the write, if they are history.
    fn keep_history(&mut self, part: usize, lines: &[Line]) -> anyhow::Result<()> {
        if self.parts[part].kind != Kind::History {
            return Ok(());
        }
        let kept = self.history.entry(part).or_insert_with(ByCustomer::new);
        lines.iter().try_for_each(|line| kept.add(line))
    }

    /// Records the answer to one call. Returns the number of refused lines, and whether all other lines were written.
    fn record_chunk(&mut self, answer: anyhow::Result<Vec<Imported>>, sent: Sent) -> anyhow::Result<(usize, bool)> {
        let problem = answer.as_ref().err().and_then(|error| error.downcast_ref::<Problem>());
        let applied = problem.and_then(|problem| problem.document()?.applied);
        let count = sent.1.len();
        let refused = self.record(answer, &[sent])?;
        Ok((refused, refused == 0 || applied == Some(count - refused)))
    }

    /// Returns a future that sends the valid lines as NDJSON, and the numbers of those lines.
    fn prepare(
        &self,
        part: usize,
        lines: &[Line],
        pass: Pass,
    ) -> (impl Future<Output = anyhow::Result<Vec<Imported>>> + use<>, Sent) {
        let mut body = Vec::with_capacity(lines.iter().map(size).sum());
        let numbers = self.append_good(part, lines, b'\n', &mut body);
        let client = self.client.clone();
        let found_on_retry = Arc::clone(&self.found_on_retry);
        let url = self.url(&self.parts[part].kind.path(), pass);
        let is_rows = matches!(self.parts[part].kind, Kind::Rows(_));

        let call = async move {
            if body.is_empty() {
                return Ok(Vec::new());
            }
            let (answer, attempts) = post_with_attempts(&client, &url, "application/x-ndjson", body).await?;
            // The answer to a write of rows has no results by kind.
            if is_rows {
                return Ok(Vec::new());
            }

            let mut imported: Imported = typed(&answer)?;
            if attempts > 1 && imported.kind == "history" {
                found_on_retry.fetch_add(std::mem::take(&mut imported.unchanged), Ordering::Relaxed);
            }
            Ok(vec![imported])
        };
        (call, (part, numbers))
    }

    fn url(&self, path: &str, pass: Pass) -> String {
        let replace = if self.replace { "&replace=true" } else { "" };
        let skip_erased = if self.skips_erased && path.starts_with("/import") { "&skipErased=true" } else { "" };
        format!("{path}?dryRun={}{replace}{skip_erased}", pass == Pass::Check)
    }

    /// Appends the lines without a known error to a body, and returns their numbers.
    fn append_good(&self, part: usize, lines: &[Line], terminator: u8, body: &mut Vec<u8>) -> Vec<usize> {
        let mut numbers = Vec::with_capacity(lines.len());
        for line in lines.iter().filter(|line| !self.faults.is_bad(part, line.number)) {
            if let Ok(json) = &line.json {
                body.extend_from_slice(json);
                body.push(terminator);
                numbers.push(line.number);
            }
        }
        numbers
    }

    fn add_unreadable(&mut self, part: usize, lines: &[Line]) {
        for line in lines {
            if let Err(faults) = &line.json
                && !self.faults.is_bad(part, line.number)
            {
                faults.iter().for_each(|fault| self.faults.add(part, line.number, fault.clone()));
            }
        }
    }

    /// Records an answer's warnings and errors, and counts the refused lines. Fails if the whole call is refused.
    fn record(&mut self, answer: anyhow::Result<Vec<Imported>>, sent: &[Sent]) -> anyhow::Result<usize> {
        let problem: Problem = match answer {
            Ok(kinds) => {
                for Imported { kind, warnings, needs_approval, unchanged, .. } in kinds {
                    if matches!(kind.as_str(), "history" | "opt-outs") {
                        self.unchanged += unchanged;
                    }
                    if needs_approval {
                        self.warnings.insert(DRAFT_NOTE.to_owned());
                    }

                    let parts = sent.iter().map(|(part, _)| &self.parts[*part]);
                    let meant = parts.filter(|part| kind == part.kind.to_string());
                    let files = meant.map(|part| part.source.to_string()).collect::<Vec<_>>().join(", ");
                    self.warnings.extend(warnings.iter().map(|warning| format!("{files}: warning: {warning}")));
                }
                return Ok(0);
            }
            Err(error) => error.downcast()?,
        };

        let mut refused = BTreeSet::new();
        for BadLine { kind, line, errors } in problem.bad_lines() {
            let is_meant =
                |(part, _): &&Sent| kind.as_ref().is_none_or(|kind| *kind == self.parts[*part].kind.to_string());
            // The lines of one kind may come from several files.
            let mut lines =
                sent.iter().filter(is_meant).flat_map(|(part, numbers)| numbers.iter().map(|number| (*part, *number)));
            let found = line.checked_sub(1).and_then(|place| lines.nth(place));
            for fault in errors.into_iter().map(describe) {
                let (part, number) = found.with_context(|| format!("{problem}: {fault}"))?;
                self.faults.add(part, number, fault);
                refused.insert((part, number));
            }
        }

        if refused.is_empty() {
            bail!("{}", [vec![problem.to_string()], problem.faults()].concat().join("\n  "));
        }
        self.faults.has_more |= refused.len() >= BAD_LINES_MAX;
        Ok(refused.len())
    }

    pub fn print_valid(&self) {
        (0..self.parts.len()).for_each(|part| self.print_count(part, "valid"));
    }

    fn print_count(&self, part: usize, state: &str) {
        eprintln!("{}: {} {state}: {}", self.parts[part].source, self.parts[part].kind, self.valid[part]);
    }

    pub fn print_warnings(&self) {
        self.warnings.iter().for_each(|warning| eprintln!("{warning}"));
    }
}

/// Returns true if a dry run renames an offer, category or channel, or does not list all their updates.
fn may_rename(result: &Imported) -> bool {
    let kind = EntityKind::parse(&result.kind);
    let keeping_name =
        result.changes.iter().filter(|change| change.before.is_object() && change.before["name"].is_null());
    matches!(kind, Some(EntityKind::Offer | EntityKind::Category | EntityKind::Channel))
        && keeping_name.count() + result.unchanged < result.updated
}

fn size(line: &Line) -> usize {
    line.json.as_ref().map_or_else(|faults| faults.iter().map(String::len).sum(), |json| json.len() + 1)
}

/// Takes lines until they reach `bytes` bytes or `count` lines.
fn take_chunk(lines: &mut Lines, bytes: usize, count: usize) -> anyhow::Result<Vec<Line>> {
    let mut chunk = Vec::new();
    let mut taken = 0;
    while taken < bytes
        && chunk.len() < count
        && let Some(line) = lines.next().transpose()?
    {
        taken += size(&line);
        chunk.push(line);
    }
    Ok(chunk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_may_rename_unless_the_dry_run_lists_it_without_a_name() {
        for (field, updated, expected) in [("name", 1, true), ("description", 1, false), ("description", 2, true)] {
            let change = serde_json::json!({"line": 1, "id": "a", "before": {field: "A"}, "after": {field: "B"}});
            let result = serde_json::json!({"kind": "offers", "dryRun": true, "lines": updated, "created": 0,
                "updated": updated, "unchanged": 0, "changes": [change]});
            assert_eq!(may_rename(&serde_json::from_str(&result.to_string()).unwrap()), expected);
        }
    }

    #[test]
    fn a_call_takes_at_least_one_line_and_stops_when_it_is_full() {
        for (bytes, expected) in [(2 * CHUNK_BYTES, 1), (CHUNK_BYTES / 2, 2), (1, CHUNK_LINES)] {
            let mut lines: Lines = Box::new((1..).map(|number| Ok(Line { number, json: Ok(vec![b'1'; bytes]) })));
            assert_eq!(take_chunk(&mut lines, CHUNK_BYTES, CHUNK_LINES).unwrap().len(), expected);
        }
    }
}
