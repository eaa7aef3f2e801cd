//! Checks the commands of all documents without running them: `proffer` against its parser, `curl` against the OpenAPI document.

use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use proffer_api::server::routes::document;
use proffer_node::cli::help;

/// Files and folders that record the past, or are not ours.
const SKIPPED: [&str; 4] = ["adr", "CHANGELOG.md", "target", "node_modules"];
/// The beginnings of URLs in the documents, each with the path that it stands for.
const ORIGINS: [(&str, &str); 4] =
    [("$PROFFER_URL", ""), ("$URL", ""), ("http://127.0.0.1:7070", ""), ("$B", "/api/v1")];

fn markdown_files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("the folder can be read") {
        let entry = entry.expect("the entry can be read");
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = entry.path();
        if name.starts_with('.') || SKIPPED.contains(&&*name) {
            continue;
        }
        if path.is_dir() {
            found.extend(markdown_files(&path));
        } else if name.ends_with(".md") {
            found.push(path);
        }
    }
    found
}

/// Splits the command that begins `line` into words without quotes. It ends at a comment, a redirection or the next command.
fn words_of(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quote = None;
    let mut depth = 0;
    for letter in line.chars() {
        let word = words.last_mut().expect("there is a first");
        match (letter, quote) {
            ('"' | '\'', None) => quote = Some(letter),
            _ if quote == Some(letter) => quote = None,
            ('(', None) => depth += 1,
            (')', None) if depth > 0 => depth -= 1,
            (' ', None) if depth == 0 => words.push(String::new()),
            ('>', None) if word == "2" => {
                word.clear();
                break;
            }
            ('#' | '>' | '<' | '|' | '&' | ';' | ')', None) if depth == 0 => break,
            _ => word.push(letter),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Returns the words of each use of `program` in a line.
fn uses<'a>(line: &'a str, program: &'a str) -> impl Iterator<Item = Vec<String>> + 'a {
    let starts = line.match_indices(program).filter(|(at, _)| *at == 0 || line[..*at].ends_with([' ', '(']));
    starts.map(|(at, _)| words_of(&line[at..])).filter(move |words| words[0] == program && words.len() > 1)
}

/// Returns the parser's complaint. Prose may name a command without the arguments that it needs.
fn proffer_fault(words: &[String], is_prose: bool) -> Option<String> {
    // In `journalctl -u proffer -n 50` and `docker build -t proffer .` it is a name.
    if ["-n", "."].contains(&&*words[1]) {
        return None;
    }
    if !cfg!(feature = "otel") && words.iter().any(|word| word == "--otlp") {
        return None;
    }
    let given = words.iter().filter(|word| !["…", "${@:2}"].contains(&word.as_str()));
    let filled = given.map(|word| if word == "NODE" { "n1".to_owned() } else { word.replace("$1", "1") });
    let error = help::command().try_get_matches_from(filled).err()?;
    let incomplete = [
        ErrorKind::MissingRequiredArgument,
        ErrorKind::MissingSubcommand,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
    ];
    let is_fine = !error.use_stderr() || is_prose && incomplete.contains(&error.kind());
    (!is_fine).then(|| error.to_string())
}

/// Returns the call of a `curl` command if the OpenAPI document lacks it.
fn curl_fault(words: &[String]) -> Option<String> {
    let path = words.iter().find_map(|word| {
        ORIGINS
            .iter()
            .find_map(|(origin, base)| Some(format!("{base}/{}", word.strip_prefix(origin)?.strip_prefix('/')?)))
    })?;
    // The tracking routes follow Segment's specification, and are not in the document.
    if path == "/v1/batch" {
        return None;
    }
    let parts: Vec<&str> = path.split('?').next()?.split('/').collect();
    let has_body = words.iter().any(|word| ["-d", "-F", "--json", "--data", "--data-binary"].contains(&word.as_str()));
    let named = words.iter().skip_while(|word| *word != "-X").nth(1);
    let method = named.map_or(if has_body { "POST" } else { "GET" }, String::as_str);
    let fits = |template: &str| {
        let is_same = |(of, part): (&str, &&str)| of == *part || of.starts_with('{') || part.starts_with('$');
        template.split('/').count() == parts.len() && template.split('/').zip(&parts).all(is_same)
    };
    let mut paths = document()["paths"].as_object().expect("the document has paths").iter();
    let is_known = paths.any(|(template, item)| fits(template) && item.get(method.to_lowercase()).is_some());
    (!is_known).then(|| format!("no route is {method} {path}"))
}

/// Returns the faults of the commands in the `sh` and `shell` blocks and the inline code of a Markdown text.
fn faults_of(page: &str) -> Vec<String> {
    let page = page.replace("\\\n", " ");
    let mut language = None;
    let mut faults = Vec::new();
    for line in page.lines().map(str::trim) {
        if let Some(named) = line.strip_prefix("```") {
            language = language.is_none().then_some(named);
            continue;
        }
        let commands: Vec<&str> = match language {
            Some("sh" | "shell") => vec![line],
            Some(_) => continue,
            None => line.split('`').skip(1).step_by(2).collect(),
        };
        for command in commands {
            let command = command.replace("cargo run -- ", "proffer ");
            let of_proffer = uses(&command, "proffer").filter_map(|words| proffer_fault(&words, language.is_none()));
            // The pages define `call` as curl with a key.
            let of_curl = uses(&command, "curl").chain(uses(&command, "call")).filter_map(|words| curl_fault(&words));
            faults.extend(of_proffer.chain(of_curl).map(|fault| format!("{command}\n{fault}")));
        }
    }
    faults
}

#[test]
fn every_command_in_the_documents_is_one_that_exists() {
    let files = markdown_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    assert!(files.iter().any(|file| file.ends_with("docs/operations/runbooks.md")));
    let mut faults = Vec::new();
    for file in files {
        let found = faults_of(&std::fs::read_to_string(&file).unwrap());
        faults.extend(found.iter().map(|fault| format!("{}: {fault}", file.display())));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn a_wrong_command_is_found() {
    for command in [
        "(umask 077; proffer keys drew > admin.key)",
        "proffer serve … \\\n  --no-such-option",
        "proffer backup restore file-$(date +%F)",
        r#"curl -H "X-API-Key: $KEY" "$PROFFER_URL/cluster/state?verbose""#,
        "curl -X DELETE $URL/cluster/status",
        "call $B/usage -d '{}'",
    ] {
        assert_eq!(faults_of(&format!("```shell\n{command}\n```")).len(), 1, "{command}");
    }
    assert_eq!(faults_of("Run `proffer backup restore`, not `proffer restore`.").len(), 1);
}
