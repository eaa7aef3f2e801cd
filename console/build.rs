//! Compresses the files of `web/`, and writes their table for `src/lib.rs`.

use std::error::Error;
use std::io::Write;
use std::path::PathBuf;
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;
use xxhash_rust::xxh3::xxh3_64;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=web");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut paths = fs::read_dir("web")?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    paths.sort();
    let mut table = Vec::new();
    for path in paths {
        let content_type = match path.extension().and_then(|extension| extension.to_str()) {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            // For example an editor's backup.
            _ => continue,
        };
        let (name, bytes) = (path.file_name().ok_or("a file has a name")?, fs::read(&path)?);
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&bytes)?;
        let compressed = out.join(name);
        fs::write(&compressed, encoder.finish()?)?;
        let etag = format!("W/\"{:016x}\"", xxh3_64(&bytes));
        writeln!(
            table,
            "File {{ name: {name:?}, content_type: {content_type:?}, etag: {etag:?}, gzip: include_bytes!({compressed:?}) }},"
        )?;
    }
    Ok(fs::write(out.join("files.rs"), [b"&[", &table[..], b"]"].concat())?)
}
