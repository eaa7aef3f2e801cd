//! Compresses the files of the Studio, the browser client and the demo's shop, and writes their tables for `src/lib.rs`.

use std::error::Error;

use std::io::{self, Write};
use std::path::PathBuf;
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;
use xxhash_rust::xxh3::xxh3_64;

const CLIENT: &str = "../clients/typescript/src/browser.js";

fn main() -> Result<(), Box<dyn Error>> {
    write_table("console", list("web")?)?;
    write_table("shop", list("../clients/typescript/example")?)?;
    println!("cargo::rerun-if-changed={CLIENT}");
    write_table("client", vec![("proffer.js".into(), CLIENT.into())])
}

/// Returns the name and the path of each file in a folder. The name of a file in a subfolder starts with that folder's.
fn list(folder: &str) -> io::Result<Vec<(String, PathBuf)>> {
    println!("cargo::rerun-if-changed={folder}");
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type()?.is_dir() {
            files.extend(
                list(&format!("{folder}/{name}"))?.into_iter().map(|(inner, path)| (format!("{name}/{inner}"), path)),
            );
        } else {
            files.push((name, entry.path()));
        }
    }
    Ok(files)
}

/// Writes the compressed files and `files.rs` to the folder `group` of the build's output.
fn write_table(group: &str, mut files: Vec<(String, PathBuf)>) -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?).join(group);
    fs::create_dir_all(&out)?;

    files.sort();
    let mut table = Vec::new();
    for (name, path) in files {
        let content_type = match path.extension().and_then(|extension| extension.to_str()) {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            // For example an editor's backup.
            _ => continue,
        };

        let bytes = fs::read(&path)?;
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&bytes)?;
        let compressed = out.join(name.replace('/', "-"));
        fs::write(&compressed, encoder.finish()?)?;

        let etag = format!("W/\"{:016x}\"", xxh3_64(&bytes));
        writeln!(
            table,
            "File {{ name: {name:?}, content_type: {content_type:?}, etag: {etag:?}, gzip: include_bytes!({compressed:?}) }},"
        )?;
    }

    Ok(fs::write(out.join("files.rs"), [b"&[", &table[..], b"]"].concat())?)
}
