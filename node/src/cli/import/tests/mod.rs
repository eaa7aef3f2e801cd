//! Tables from their bytes to the lines that are sent.

use std::io::Write;

use clap::Parser;
use serde_json::{Value, json};

use super::declared::Tenant;
use super::plan::Table;
use super::survey::Survey;
use super::*;
use crate::cli::import::source::input::Content;
use crate::client::{record, typed};

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    options: Options,
}

/// Returns a tenant with one attribute. `types` has the number of profiles for each type.
fn with_attribute(name: &str, types: Value) -> Tenant {
    Tenant { attributes: vec![typed(&json!({"name": name, "types": types})).unwrap()], ..Tenant::default() }
}

/// Returns each line as JSON, and a bad one as the text `LINE: FAULTS`.
fn read_for(tenant: &Tenant, bytes: impl AsRef<[u8]>, flags: &str) -> anyhow::Result<Value> {
    let options = Flags::try_parse_from(format!("import {flags}").split_whitespace())?.options;
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("profiles.csv");
    std::fs::write(&path, bytes)?;
    let source = Source::new(&path, &options)?;
    let header = source.header().context("a table has a header")?;
    options.check_columns(header.names.iter())?;
    let surveys = Survey::of_table(header, source.open("reading")?, &options)?;
    let kind = source.kind(&options)?;
    let columns = Table { header, surveys: &surveys, kind: &kind, tenant, has_profiles: false }.plan(&options)?.columns;
    let content = Content::table(header, columns, &kind, &options);
    let lines = content.lines(&source, "reading")?.map(|line| {
        let line = line?;
        Ok(match line.json {
            Ok(json) if json.contains(&b'\n') => panic!("a record must be one line of NDJSON"),
            Ok(json) => serde_json::from_slice(&json)?,
            Err(faults) => json!(format!("{}: {}", line.number, faults.join("; "))),
        })
    });
    lines.collect()
}

fn read(bytes: impl AsRef<[u8]>, flags: &str) -> anyhow::Result<Value> {
    read_for(&Tenant::default(), bytes, flags)
}

/// Reads cells as the attribute `x`.
fn column_for(tenant: &Tenant, cells: &[&str], flags: &str) -> anyhow::Result<Value> {
    let lines = read_for(tenant, format!("customerId;x\nc;{}", cells.join("\nc;")), flags)?;
    Ok(lines
        .as_array()
        .into_iter()
        .flatten()
        .map(|line| line.pointer("/attributes/x").unwrap_or(line).clone())
        .collect())
}

fn column(cells: &[&str], flags: &str) -> anyhow::Result<Value> {
    column_for(&Tenant::default(), cells, flags)
}

/// Asserts that the error, or the errors of lines, have these words.
#[track_caller]
fn assert_refused(read: anyhow::Result<Value>, words: &[&str]) {
    let faults = |lines: Value| lines.as_array().into_iter().flatten().filter_map(Value::as_str).collect::<String>();
    let output = read.map_or_else(|error| format!("{error:#}"), faults);
    assert!(words.iter().all(|word| output.contains(word)), "{output}");
}

#[test]
fn every_dialect_gives_the_same_profile() {
    let expected = json!([{"customerId": "c 1", "segments": ["gold", "new"], "attributes": {"age": 41}}]);
    for text in [
        "customerId,segments,age\nc 1,gold|new,41",
        "\u{feff}\"customerId\";\"segments\";\"age\"\r\nc 1;gold|new;41\r\n",
        "customerId\tsegments\tage\rc 1\tgold|new\t41\r",
        "customerId|segments|age\nc 1|\"gold|new\"|41\n",
        "sep=:\r\ncustomerId:segments:age\nc 1:gold|new:41\n",
        ";;;;\n\n Customer ID ; Segments ;;age;\n;;;;\n c 1 ; \" gold | new |\" ;; 41\n\n",
    ] {
        assert_eq!(read(text, "").unwrap(), expected, "{text:?}");
    }
}

#[test]
fn a_column_of_mixed_types_follows_the_decimal_mark_and_the_order_of_dates() {
    let cells = ["1.000", "99,50", "03.04.2026", "WAHR", "gold", "[1.5]"];
    let read = column(&cells, "--type x=json --decimal comma --dates dmy").unwrap();
    assert_eq!(read, json!([1000, 99.5, "2026-04-03", true, "gold", [1.5]]));
    assert_refused(column(&["1.000", "gold"], "--type x=json"), &["two ways", "--decimal"]);
    assert_refused(column(&["03/04/2026", "gold"], "--type x=json"), &["two ways", "--dates"]);
}

#[test]
fn an_impossible_date_does_not_show_the_order_of_day_and_month() {
    for impossible in ["02.30.2026", "31.04.2026"] {
        assert_refused(column(&["01.02.2026", impossible], ""), &["two ways", "--dates"]);
    }
}

#[test]
fn the_default_of_a_placeholder_is_no_list() {
    assert_eq!(column(&["Hi {{customer.name|there}}"], "").unwrap(), json!(["Hi {{customer.name|there}}"]));
}

#[test]
fn an_unclear_separator_is_named_or_asked_for() {
    assert_eq!(read("customerId;a, b, c\nann;1", "").unwrap()[0]["attributes"], json!({"a, b, c": 1}));
    assert_refused(read("a;b,c\n", ""), &["--separator"]);
    assert_refused(read("customerId:age\nann:1", ""), &["\"customerId\" is missing"]);
    assert_eq!(read("customerId:age\nann:1", "--separator :").unwrap()[0]["customerId"], "ann");
}

#[test]
fn encodings_and_gzip_keep_every_letter() {
    let text = "\u{feff}customerId\nJörg\n";
    let expected = json!([{"customerId": "Jörg"}]);
    for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        let wide: Vec<u8> = text.encode_utf16().flat_map(to_bytes).collect();
        assert_eq!(read(&wide, "").unwrap(), expected);
        assert_refused(read(&wide[2..], ""), &["--encoding"]);
    }
    assert_refused(read(b"customerId\nJ\xf6rg", ""), &["2: ", "--encoding"]);
    assert_eq!(read(b"customerId\nJ\xf6rg", "--encoding windows-1252").unwrap(), expected);
    assert_eq!(read(text, "--encoding windows-1252").unwrap(), expected);
    let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    packed.write_all(text.as_bytes()).unwrap();
    let packed = packed.finish().unwrap();
    assert_eq!(read(&packed, "").unwrap(), expected);
    assert!(read(&packed[..packed.len() - 9], "").is_err(), "a file that was cut off is refused");
}

#[test]
fn an_unclosed_quote_swallows_no_rows() {
    assert_eq!(column(&["\"a;\n\"\"b\"\"\"", "5\" disk"], "--type x=text").unwrap(), json!(["a;\n\"b\"", "5\" disk"]));
    assert_refused(column(&["a", "\"b", "c"], ""), &["line 3: a quote is not closed"]);
    assert_refused(column(&["\"a", "b", "\"c\""], ""), &["line 2: a quote is not closed"]);
    assert_refused(column(&["\"a\nb\"", "\"c\" d"], ""), &["4: has text after"]);
}

#[test]
fn every_bad_row_of_a_table_is_told() {
    let lines =
        read(b"customerId,age\r\nann,41\rbob\ncid,1e999\r\ndan,1,2\n\xff,3\neve,5\n", "--type age=number").unwrap();
    let starts: Vec<_> =
        lines.as_array().unwrap().iter().map(|line| line.as_str().map_or("good", |bad| &bad[..6])).collect();
    assert_eq!(starts, ["good", "3: has", "4: col", "5: has", "6: is ", "good"]);
}

#[test]
fn columns_named_twice_or_not_at_all_are_refused() {
    assert_refused(read("name,age,name,x,age,age\na,1,b,2,3,4\n", ""), &["once: \"age\", \"name\""]);
    assert_refused(read("customerId,,x\na,1,2\n", ""), &["has no name"]);
    assert_refused(column(&["1"], "--type y=text"), &["no column \"y\"", "\"customerId\", \"x\""]);
}

#[test]
fn a_column_has_the_type_that_all_its_cells_have() {
    assert_eq!(
        column(&["TRUE", "False", "WAHR", "FAUX", "ЛОЖЬ"], "").unwrap(),
        json!([true, false, true, false, false])
    );
    assert_eq!(column(&["Yes", "no", "1", "0"], "--type x=boolean").unwrap(), json!([true, false, true, false]));
    assert_eq!(column(&["[\"a\"]", "\"[1,\n2]\""], "").unwrap(), json!([["a"], [1, 2]]));
    assert_eq!(column(&["10115", "01067"], "").unwrap(), json!(["10115", "01067"]));
    for text in "NO sand 12E5 0123 4111111111111111 1. .5 +1 1e NaN 0x10 - 1_000 ٣ 1.2.10 1234-56-78 [a".split(' ') {
        assert_eq!(column(&[text], "").unwrap(), json!([text]));
    }
}

#[test]
fn a_number_is_kept_to_its_last_digit_or_refused() {
    for kept in
        ["9007199254740992", "-0.1", "1.50000000000000000000", "1e300", "0", "-0.000", "123456789012345", "5e-324"]
    {
        assert!(column(&[kept], "--type x=number").unwrap()[0].is_number(), "{kept}");
    }
    for lost in ["9007199254740993", "-12345678901234567890", "0.12345678901234567890", "1e400", "-1e999", "1e-400"] {
        assert_refused(column(&[lost], "--type x=number"), &["\"x\"", lost]);
        assert_eq!(column(&[lost], "").unwrap(), json!([lost]));
    }
}

#[test]
fn a_decimal_mark_is_proved_by_the_column_or_asked_for() {
    assert_eq!(column(&["1.234", "119,90", "-1.000,5"], "").unwrap(), json!([1234, 119.9, -1000.5]));
    assert_eq!(column(&["1.234", "12.5", "1,234"], "").unwrap(), json!([1.234, 12.5, 1234]));
    for cells in [["1.234", "7"], ["1,234", "7"], ["1,5", "1.5"], ["10.100.200.250", "7"]] {
        assert_refused(column(&cells, ""), &["column \"x\"", cells[0], "--decimal x=comma"]);
    }
    assert_eq!(column(&["1,234"], "--decimal x=comma --decimal point").unwrap(), json!([1.234]));
    assert_refused(column(&["1.5"], "--decimal comma"), &["different decimal mark"]);
}

#[test]
fn dates_become_iso_and_their_order_is_never_guessed() {
    for (cell, iso) in [
        ("24.12.2026", "2026-12-24"),
        ("24.12.2026 9:05", "2026-12-24T09:05:00"),
        ("12/24/2026 12:30 AM", "2026-12-24T00:30:00"),
        ("12/24/2026, 1:30:15 pm", "2026-12-24T13:30:15"),
        ("2026/1/2 10:00:01", "2026-01-02T10:00:01"),
        ("2026-01-02T10:00:00.5+01:00", "2026-01-02T10:00:00.5+01:00"),
    ] {
        assert_eq!(column(&[cell], "").unwrap(), json!([iso]));
    }
    assert_eq!(column(&["1/2/2026", "12/24/2026"], "").unwrap()[0], "2026-01-02");
    assert_eq!(column(&["1/2/2026"], "--dates dmy").unwrap()[0], "2026-02-01");
    assert_refused(column(&["1/2/2026", "2026-12-24"], ""), &["--dates x=dmy", "--dates x=mdy"]);
    assert_refused(column(&["24/12/2026", "12/24/2026"], ""), &["line 2", "line 3"]);
    assert_refused(
        column(&["31.02.2026", "24.12.26", "24.12.2026 25:00"], ""),
        &["not a valid date", "four digits", "time of day"],
    );
}

#[test]
fn an_id_that_a_spreadsheet_rounded_is_refused() {
    for id in ["1.23E+15", "1,23E+15", "1E+15"] {
        assert_refused(read(format!("customerId;x\n{id};1"), ""), &["rounded", id]);
    }
    assert_eq!(read("customerId\n12E5\n42", "").unwrap(), json!([{"customerId": "12E5"}, {"customerId": "42"}]));
}

#[test]
fn known_types_have_precedence_and_a_conflict_names_both() {
    let stored = |types| with_attribute("x", types);
    assert_eq!(column_for(&stored(json!({"date": 9, "text": 1})), &["10115"], "").unwrap(), json!(["10115"]));
    let mixed = stored(json!({"text": 1, "number": 2}));
    assert_refused(column_for(&mixed, &["1"], ""), &["text in 1", "number in 2", "--type x=text"]);
    assert_eq!(column_for(&mixed, &["null"], "").unwrap(), json!([null]));
    let mut tenant = stored(json!({"number": 2}));
    assert_refused(column_for(&tenant, &["01067"], ""), &["is text", "attribute is number", "--type x=text"]);
    assert_eq!(column_for(&tenant, &["01067"], "--type x=text").unwrap(), json!(["01067"]));
    tenant.schemas.push(record(json!({"name": "crm", "fields": [{"name": "x", "dataType": "varchar"}]})).unwrap());
    assert_refused(column_for(&tenant, &["1"], ""), &["\"crm\" says text", "attribute is number"]);
    tenant.attributes.clear();
    assert_eq!(column_for(&tenant, &["1"], "").unwrap(), json!(["1"]));
    assert_eq!(read_for(&tenant, "x\n42", "--kind rows:crm").unwrap(), json!([{"x": "42"}]));
    assert_refused(read_for(&tenant, "x\n42", "--kind rows:crm --type x=number"), &["says number", "says text"]);
}

#[test]
fn only_null_and_replace_remove_anything() {
    let text = "customerId,age,segments\na,,\na,null,null";
    let removing = json!({"customerId": "a", "attributes": {"age": null}, "segments": null});
    assert_eq!(read(text, "").unwrap(), json!([{"customerId": "a"}, removing]));
    let emptied = json!({"customerId": "a", "attributes": {}, "segments": []});
    assert_eq!(read(text, "--replace").unwrap(), json!([emptied, emptied]));
    assert_eq!(read("customerId\na", "--replace").unwrap(), json!([{"customerId": "a"}]));
}

#[test]
fn an_empty_cell_opts_nobody_out_or_in() {
    let lines = read("customerId,optedOut\nann,no\nbob,", "--kind opt-outs").unwrap();
    assert_eq!(lines, json!([{"customerId": "ann", "optedOut": false}, "3: column \"optedOut\": needs a value"]));
}

#[test]
fn columns_of_an_entity_have_the_types_of_its_members() {
    let offers = |text| read(text, "--kind offers");
    let text = "name;schedule.endDate;tags;schedule.daysOfWeek;customFields.price;budget.maxImpressions\n2024;24.12.2026;1|b;1|2;9,5;";
    let schedule = json!({"endDate": "2026-12-24", "daysOfWeek": [1, 2]});
    let expected = json!([{"name": "2024", "tags": ["1", "b"], "schedule": schedule, "customFields": {"price": 9.5}}]);
    assert_eq!(offers(text).unwrap(), expected);
    assert_refused(offers("name,prio,schedule.end"), &["\"prio\"", " priority,", " schedule.endDate,"]);
    assert_refused(offers("name,schedule,schedule.endDate"), &["same value"]);
}

#[test]
fn a_segment_of_a_path_is_never_more_than_one() {
    assert_eq!(segment("a b/c?d#é"), "a%20b%2Fc%3Fd%23%C3%A9");
}

#[test]
fn cells_that_an_exclusion_would_miss_are_asked_about() {
    assert_refused(column(&["vip", "vip|excluded"], ""), &["line 3", "--type x=list"]);
    assert_eq!(column(&["a|b"], "--type x=text").unwrap(), json!(["a|b"]));
    assert_refused(read("customerId;segments\nann;a|b\nben;minor, new", ""), &["3: ", "needs |"]);
    assert_refused(column(&["7", "#N/A"], ""), &["3: ", "formula"]);
    let tenant = with_attribute("X", json!({"boolean": 1}));
    assert_refused(column_for(&tenant, &["FALSE"], ""), &["profiles have \"X\""]);
}

#[test]
fn each_rule_of_a_sheet_has_its_own_type() {
    let rules = read("Name;config.value\nA;18\nB;TRUE", "--kind qualification-rules").unwrap();
    assert_eq!(rules, json!([{"name": "A", "config": {"value": 18}}, {"name": "B", "config": {"value": true}}]));
}

#[test]
fn a_text_guard_is_no_part_of_an_id_or_value() {
    for guarded in [
        "'10115",
        "=\"10115\"",
        "\"=\"\"10115\"\"\"",
        "=T(\"10115\")",
        "\t10115",
        "\"10115\t\"",
        "`10115",
        "\u{200b}10115",
    ] {
        let expected = json!([{"customerId": "10115", "attributes": {"x": "10115"}, "segments": ["10115"]}]);
        assert_eq!(
            read(format!("customerId;x;segments\n{guarded};{guarded};{guarded}"), "").unwrap(),
            expected,
            "{guarded}"
        );
        assert_eq!(column(&[guarded], "--type x=json").unwrap(), json!(["10115"]), "{guarded}");
    }
    for value in ["01067", "+49 30 123", "=1+1", "@ann", "-73.98", "1234 AB", "SW1A 1AA", "sku-1", "TRUE", "'t Hart"] {
        assert_eq!(column(&[&format!("'{value}")], "").unwrap(), json!([value]));
    }
    assert_eq!(column(&["'0123", "'ABC", "'t Hart"], "").unwrap(), json!(["0123", "ABC", "'t Hart"]));
    assert_eq!(column(&["'-73.98"], "--type x=number").unwrap(), json!([-73.98]));
    assert_eq!(column(&["=\"null\"", "=\"\""], "").unwrap(), json!(["null", {"customerId": "c"}]));
    assert_eq!(read("=\"customerId\"\n'abc", "--kind opt-outs").unwrap(), json!([{"customerId": "abc"}]));
    assert_refused(read("customerId\n=\"\"", ""), &["needs a value"]);
}

#[test]
fn an_apostrophe_that_belongs_to_a_value_stays() {
    for value in [
        "'t Hart",
        "'s-Hertogenbosch",
        "'T ZAND 12",
        "'t Zand 12",
        "'90s",
        "'68 Mustang",
        "'Tis 4 you",
        "'Aulani",
        "'",
        "=A1",
    ] {
        assert_eq!(column(&[value], "").unwrap(), json!([value]));
    }
    assert_eq!(read("customerId\n't Hart", "").unwrap(), json!([{"customerId": "'t Hart"}]));
}

/// Returns a value as one cell of a CSV file.
fn in_quotes(value: &str) -> String {
    format!("\"{}\"", value.replace('"', "\"\""))
}

#[test]
fn a_list_in_any_notation_is_asked_about_and_then_read() {
    let notations = r#""vip","no ads"  ['vip', 'no ads']  ['vip' 'no ads']  ('vip','no ads')  {vip,"no ads"}  {"vip","no ads"}  [vip, no ads]  vip,no ads  vip, no ads  vip;no ads  vip|no ads"#;
    for cell in notations.split("  ").map(in_quotes) {
        assert_refused(column(&["vip", &cell], ""), &["line 3", "--type x=list"]);
        assert_eq!(column(&["vip", &cell], "--type x=list").unwrap(), json!([["vip"], ["vip", "no ads"]]), "{cell}");
        assert_eq!(
            read(format!("customerId;segments\nann;{cell}"), "").unwrap()[0]["segments"],
            json!(["vip", "no ads"])
        );
    }
    assert_refused(column(&["vip", "[\"vip\"]", "[\"a\", \"b\"]"], ""), &["--type x=list"]);
    assert_refused(column(&[&in_quotes("\"No ads\"")], ""), &["--type x=list"]);
    assert_refused(read("customerId;userTags\nann;Gold, Silver", ""), &["--type userTags=list"]);
    let was_text = with_attribute("x", json!({"text": 1}));
    assert_refused(column_for(&was_text, &["vip|new"], ""), &["--type x=list"]);
    let cells = [in_quotes(r#""a, b","5\" disk""#), "{}".to_owned(), "'t Hart|'01".to_owned()];
    let read = column(&cells.each_ref().map(String::as_str), "--type x=list").unwrap();
    assert_eq!(read, json!([["a, b", "5\" disk"], [], ["'t Hart", "01"]]));
}

#[test]
fn addresses_and_prose_are_no_lists() {
    for text in [
        "12 Main St, Springfield",
        "Acme, Inc.",
        "Thanks, I will call you back later",
        "https://a.example/?q=a,b",
        "a || b",
    ] {
        assert_eq!(column(&[text], "").unwrap(), json!([text]));
    }
    assert_eq!(
        read("customerId;Last Name\nann;de vries, jr", "").unwrap()[0]["attributes"]["Last Name"],
        "de vries, jr"
    );
}

#[test]
fn the_value_of_a_rule_is_a_list_where_its_operator_takes_one() {
    for (operator, cell, value) in [
        ("in", "DE|AT", json!(["DE", "AT"])),
        ("not_in", "DE", json!(["DE"])),
        ("between", "18|65,5", json!([18, 65.5])),
        ("in", "10115|01067", json!(["10115", "01067"])),
        ("in", "'10115", json!(["10115"])),
        ("in", "[1, 2]", json!([1, 2])),
        ("eq", "DE", json!("DE")),
        // The node refuses this one. As text, it would admit everybody.
        ("neq", "DE|AT", json!(["DE", "AT"])),
    ] {
        let rules =
            read(format!("name;config.value;config.operator\nA;{cell};{operator}"), "--kind qualification-rules");
        assert_eq!(rules.unwrap()[0]["config"]["value"], value, "{operator} {cell}");
    }
    assert_refused(
        read("name;config.operator;config.value\nA;not_in;DE, AT", "--kind qualification-rules"),
        &["needs |"],
    );
}

#[test]
fn options_rename_skip_and_add_columns() {
    let text = "Mail,Customer ID,age,ip,plan\na@example.com,7,41,10.0.0.1,pro";
    let attributes = |flags: &str| {
        let tenant = with_attribute("age", json!({"number": 1}));
        let line = read_for(&tenant, text, &format!("--column Mail=customerId {flags}")).unwrap()[0].clone();
        assert_eq!(line["customerId"], "a@example.com");
        line["attributes"].clone()
    };
    assert_eq!(attributes("--column ip= --column plan=tier"), json!({"Customer ID": 7, "age": 41, "tier": "pro"}));
    assert_eq!(attributes("--skip-unknown"), json!({"age": 41}));
    assert_eq!(
        attributes("--skip-unknown --type plan=text --set from=mail"),
        json!({"age": 41, "plan": "pro", "from": "mail"})
    );
    assert_refused(read("name,x\nA,1", "--kind offers --skip-unknown --column x=prio"), &["\"prio\" is unknown"]);
    assert_refused(read(text, "--column Email=customerId"), &["no column \"Email\""]);
}

#[test]
fn rows_that_continue_an_entity_add_only_to_its_lists() {
    let text = "id,name,margin,tags,status\na,A,5,S,TRUE\na,,6,M,\na,,,M,\nb,B,,,FALSE\nb,,7,,";
    let expected = json!([
        {"id": "a", "name": "A", "margin": 5, "tags": ["S", "M"], "status": "active"},
        {"id": "b", "name": "B", "status": "paused"},
    ]);
    assert_eq!(read(text, "--kind offers --group-by id").unwrap(), expected);
    assert_refused(read(text, "--kind offers"), &["--group-by id"]);
}

#[test]
fn conditions_choose_rows_and_whole_groups() {
    let text = "customerId,ok,land\na,NO,DE\nb,yes,DE\nc,false,AT\nd,,DE";
    let chosen = |flags: &str| read(text, &format!("--kind opt-outs --skip-unknown {flags}"));
    assert_eq!(chosen("--where ok=no").unwrap(), json!([{"customerId": "a"}, {"customerId": "c"}]));
    assert_eq!(chosen("--where ok!=yes --where land=de").unwrap(), json!([{"customerId": "a"}, {"customerId": "d"}]));
    assert_refused(chosen("--where land=DE"), &["\"ok\"", "every row would opt out"]);
    assert_refused(chosen("--where okay=no"), &["no column \"okay\""]);
    assert_eq!(chosen("--column ok=").unwrap().as_array().unwrap().len(), 4);
    let text = "id,name,tags,State\na,A,S,live\na,,M,\nb,B,S,gone\nb,,L,";
    let chosen = |test| read(text, &format!("--kind offers --group-by id --where {test}")).unwrap();
    assert_eq!(chosen("State=live"), json!([{"id": "a", "name": "A", "tags": ["S", "M"]}]));
    assert_eq!(chosen("State!=live"), json!([{"id": "b", "name": "B", "tags": ["S", "L"]}]));
}

/// Reads opt-outs of the customers 0, 1, …, whose further cells are the `rows` between slashes.
fn opt_outs(columns: &str, rows: &str, flags: &str) -> anyhow::Result<Value> {
    let rows: String = rows.split('/').enumerate().map(|(id, row)| format!("\n{id},{row}")).collect();
    let lines = read(format!("customerId,{columns}{rows}"), &format!("--kind opt-outs --skip-unknown {flags}"))?;
    Ok(lines.as_array().into_iter().flatten().filter_map(|line| line["customerId"].as_str()).collect::<String>().into())
}

#[test]
fn subscribers_in_a_file_of_opt_outs_are_refused_with_the_condition_that_leaves_them_out() {
    for (columns, rows, condition, chosen) in [
        ("AcceptsMarketing", "yes/yes", "AcceptsMarketing!=yes", ""),
        ("subscribed", "TRUE/TRUE", "subscribed!=TRUE", ""),
        ("newsletter", "1/1", "newsletter!=1", ""),
        ("Werbung", "ja/ja", "Werbung!=ja", ""),
        ("unsubscribed", "false/false", "unsubscribed!=false", ""),
        ("AcceptsEmail,AcceptsSms", "yes,no/yes,no", "AcceptsEmail!=yes", ""),
        ("status", "subscribed/subscribed", "status!=subscribed", ""),
        ("status", "subscribed/unsubscribed", "status=unsubscribed", "1"),
        ("status", "SUBSCRIBED/UNSUBSCRIBED/cleaned", "status!=SUBSCRIBED", "12"),
        ("status", "opted_out/opted_in", "status=opted_out", "0"),
        ("status", "Active/Unsubscribed/Bounced", "status!=Active", "12"),
        ("status", "/unsubscribed", "status=unsubscribed", "1"),
        ("status", "/unsubscribed/opt-out", "status!=", "12"),
        ("consent", "yes/no", "consent=no", "1"),
        ("consent", "yes/", "consent!=yes", "1"),
    ] {
        let refusal: Unclear = opt_outs(columns, rows, "").unwrap_err().downcast().unwrap();
        assert_eq!(refusal.answers(), Some(vec![advice::Flag("where", Some(condition.to_owned()))]), "{refusal}");
        assert_eq!(opt_outs(columns, rows, &format!("--where {condition}")).unwrap(), chosen, "{columns}: {rows}");
    }
    // Both conditions together would drop these two opt-outs, so the user must choose.
    let refusal: Unclear = opt_outs("AcceptsEmail,AcceptsSms", "yes,no/no,yes", "").unwrap_err().downcast().unwrap();
    assert_eq!((refusal.0.len(), refusal.answers()), (2, None));
    assert_eq!(opt_outs("AcceptsEmail,AcceptsSms", "no,yes/yes,yes", "--where AcceptsEmail=no").unwrap(), "0");
}

#[test]
fn exports_of_unsubscribed_customers_need_no_condition() {
    for (columns, rows) in [
        ("MEMBER_RATING,OPTIN_TIME,UNSUB_REASON", "1,2026-01-05 10:00:00,/1,2026-02-01 09:00:00,No longer interested"),
        ("Unsubscribed from all email", "true/true"),
        ("HasOptedOutOfEmail,Verified", "1,true/1,true"),
        ("Accepts Email Marketing,Tax Exempt", "no,no/no,no"),
        ("Email Marketing Consent,Account", "UNSUBSCRIBED,active/UNSUBSCRIBED,active"),
        ("EMAIL_BLACKLISTED,DOUBLE_OPT-IN", "Yes,Yes/Yes,Yes"),
        ("status", "unsubscribed/cleaned"),
    ] {
        assert_eq!(opt_outs(columns, rows, "").unwrap(), "01", "{columns}");
    }
}

#[test]
fn the_index_of_a_data_frame_is_skipped_and_its_float_ids_are_refused() {
    let expected = json!([{"customerId": "1001", "attributes": {"x": 2.0}}]);
    assert_eq!(read(",customer_id,x\n0,1001,2.0", "").unwrap(), expected);
    assert_refused(read(",customer_id\nfirst,1001", ""), &["has no name"]);
    assert_eq!(read(",customer_id\nfirst,1001", "--skip-unknown").unwrap(), json!([{"customerId": "1001"}]));
    let text = ",customer_id\n0,1001.0";
    for flags in ["", "--kind opt-outs"] {
        assert_refused(read(text, flags), &["\"1001.0\" on line 2", "--type customer_id=text"]);
    }
    assert_eq!(read(text, "--type customer_id=text").unwrap(), json!([{"customerId": "1001.0"}]));
    assert!(read("customerId\n1000\n1.10\nv1.0", "").is_ok());
}
