//! The process's log output on stderr.

use std::io::{IsTerminal, Write};

use tracing::Subscriber;
use tracing_subscriber::filter::{LevelFilter, LevelParseError, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, registry};

/// The format of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Text lines, colored on a terminal.
    Pretty,
    /// One JSON object per line, for log collectors.
    Json,
}

/// Starts logging. `PROFFER_LOG` sets the levels, optionally by module.
///
/// # Panics
/// If logging has already started.
pub fn start(format: LogFormat) {
    registry().with(lines(format, std::io::stderr)).with(filter()).init();
}

/// Starts logging with an extra layer for spans, which the log's levels do not filter.
///
/// # Panics
/// If logging has already started.
#[cfg(feature = "otel")]
pub fn start_with(format: LogFormat, spans: impl Layer<registry::Registry> + Send + Sync) {
    registry().with(spans).with(lines(format, std::io::stderr).with_filter(filter())).init();
}

/// Adds a request for a bug report, with the version, to the message of every panic.
pub fn install_panic_hook() {
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print_panic(info);

        // `eprintln!` would panic again if stderr is closed, which aborts the process.
        let _ = writeln!(
            std::io::stderr(),
            "note: this is a bug in Proffer, not an error in your input; \
             report it with the version ({}) and the message above",
            env!("CARGO_PKG_VERSION")
        );
    }));
}

fn filter() -> Targets {
    parse_filter(&std::env::var("PROFFER_LOG").unwrap_or_default()).unwrap_or_else(|error| {
        eprintln!("PROFFER_LOG is invalid and ignored: {error}; use a value such as warn,proffer_cluster=info");
        parse_filter("").expect("the default filter is valid")
    })
}

/// Parses log directives such as `info` and `module=debug`, and applies them on top of the default filter.
fn parse_filter(wanted: &str) -> Result<Targets, LevelParseError> {
    let directives = proffer_cluster::LOG_FILTER.split(',').chain(wanted.split(',')).map(str::trim);
    directives.filter(|directive| !directive.is_empty()).try_fold(Targets::new(), |filter, directive| {
        Ok(match directive.split_once('=') {
            Some((module, level)) => filter.with_target(module, level.parse::<LevelFilter>()?),
            None => filter.with_default(directive.parse::<LevelFilter>()?),
        })
    })
}

/// Returns the layer that writes each event, with its enclosing spans, to `writer`.
fn lines<S, W>(format: LogFormat, writer: W) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let log = tracing_subscriber::fmt::layer().with_writer(writer);
    match format {
        LogFormat::Pretty => {
            Box::new(log.with_ansi(std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()))
        }
        LogFormat::Json => Box::new(log.json().flatten_event(true)),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::{Arc, Mutex};

    use serde_json::Value;

    use super::*;

    #[derive(Clone, Default)]
    struct Page(Arc<Mutex<Vec<u8>>>);

    impl Write for Page {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn written(format: LogFormat) -> String {
        let page = Page::default();
        let writer = page.clone();
        let log = registry()
            .with(lines(format, move || writer.clone()))
            .with(Targets::new().with_default(tracing::Level::WARN));
        tracing::subscriber::with_default(log, || {
            tracing::warn!(shard = 7, reason = "a \"full\"\ndisk", "nothing can be written");
            tracing::info!("nobody asked for this");
        });
        let bytes = page.0.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn json_is_an_object_a_line_with_the_fields_as_members() {
        let text = written(LogFormat::Json);
        assert_eq!(text.lines().count(), 1, "{text}");
        let line: Value = serde_json::from_str(&text).unwrap();
        let members = ["level", "message", "shard", "reason"].map(|member| line[member].to_string());
        assert_eq!(members, ["\"WARN\"", "\"nothing can be written\"", "7", "\"a \\\"full\\\"\\ndisk\""]);
        assert!(line["timestamp"].is_string() && line["target"].is_string(), "{text}");
    }

    #[test]
    fn a_filter_adds_to_the_default_and_a_wrong_level_is_an_error() {
        let parsed = |wanted| parse_filter(wanted).unwrap().into_iter().collect::<Vec<_>>();
        assert!(!parsed("").is_empty() && parsed("info") == parsed(""), "quiet modules stay quiet");
        assert_eq!(parse_filter("info, ").unwrap().default_level(), Some(LevelFilter::INFO));
        assert!(parse_filter("ours=debug").unwrap().would_enable("other", &tracing::Level::WARN));
        assert!(parse_filter("warning").is_err());
    }

    #[test]
    fn a_panic_asks_for_a_bug_report_with_the_version() {
        // The hook is global, so this test runs itself in a child process.
        const CHILD: &str = "PANIC_HOOK_TEST_CHILD";
        if std::env::var_os(CHILD).is_some() {
            install_panic_hook();
            panic!("a broken invariant");
        }

        let output = Command::new(std::env::current_exe().unwrap())
            .args(["a_panic_asks_for_a_bug_report_with_the_version", "--nocapture"])
            .env(CHILD, "1")
            .output()
            .unwrap();

        let stderr = String::from_utf8_lossy(&output.stderr);
        let (_, note) = stderr.split_once("a broken invariant").expect("the panic's own message is printed");
        assert!(note.contains("a bug in Proffer, not an error in your input"), "{stderr}");
        assert!(note.contains(concat!("report it with the version (", env!("CARGO_PKG_VERSION"), ")")), "{stderr}");
    }

    #[test]
    fn people_read_a_line_of_words() {
        let text = written(LogFormat::Pretty);
        assert!(text.contains("WARN") && text.contains("nothing can be written"), "{text}");
    }
}
