//! The file operations of an export, and their implementation on a directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::Backoff;

/// A place for files. Paths are relative, with `/` between their parts.
///
/// An operation is durable when it returns, and can be repeated. It waits while the store is down or full, and returns
/// only the errors that waiting cannot fix.
pub(super) trait Store {
    /// Returns the names of a folder's files and folders. A missing folder has none.
    async fn list(&self, folder: &str) -> anyhow::Result<Vec<String>>;

    async fn get(&self, path: &str) -> anyhow::Result<Vec<u8>>;

    async fn put(&self, path: &str, bytes: Vec<u8>) -> anyhow::Result<()>;

    /// Creates a whole file in one step, unless the file exists. The store may leave a file at `scratch`.
    async fn put_if_absent(&self, path: &str, scratch: &str, bytes: &[u8]) -> anyhow::Result<()>;

    /// Moves a file, unless an earlier call has moved it.
    async fn move_if_present(&self, from: &str, to: &str) -> anyhow::Result<()>;

    async fn remove(&self, path: &str) -> anyhow::Result<()>;
}

/// A directory of the local file system.
pub(super) struct Directory(PathBuf);

impl Directory {
    /// Opens the directory, and creates it if it is missing.
    pub(super) fn open(path: &str) -> anyhow::Result<Self> {
        ensure!(
            !path.is_empty() && !path.contains("://"),
            "--to must be -, a directory, or a URL with s3://, http:// or https://"
        );
        fs::create_dir_all(path).with_context(|| format!("cannot create the directory {path}"))?;
        Ok(Directory(path.into()))
    }

    /// Runs an operation on a path until it succeeds, or fails for another reason than a full disk or a lost mount.
    async fn retried<T>(&self, path: &str, operation: impl Fn(&Path) -> io::Result<T>) -> anyhow::Result<T> {
        use ErrorKind::{HostUnreachable, QuotaExceeded, StaleNetworkFileHandle, StorageFull, TimedOut};
        let path = self.0.join(path);
        let mut backoff = Backoff::default();
        loop {
            let result = operation(&path);
            let kind = result.as_ref().err().map(io::Error::kind);
            let may_pass =
                matches!(kind, Some(StorageFull | QuotaExceeded | StaleNetworkFileHandle | HostUnreachable | TimedOut));
            match result.with_context(|| path.display().to_string()) {
                Err(error) if may_pass => {
                    let remedy = match kind {
                        Some(StorageFull | QuotaExceeded) => "free space on that volume",
                        _ => "check the network mount of that directory",
                    };
                    backoff.wait(&anyhow::anyhow!("{error:#}; {remedy}"), Default::default()).await;
                }
                result => return result,
            }
        }
    }

    /// Creates the folder of `path`, changes an entry of that folder, and syncs the change.
    fn in_folder(&self, path: &Path, change: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let folder = path.parent().unwrap_or(&self.0);
        unless(ErrorKind::AlreadyExists, fs::create_dir(folder))?;
        change()?;
        [folder, &self.0].into_iter().try_for_each(|folder| File::open(folder)?.sync_all())
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.in_folder(path, || {
            let mut file = File::create(path)?;
            file.write_all(bytes)?;
            file.sync_data()
        })
    }
}

/// Treats one kind of error as success.
fn unless<T: Default>(harmless: ErrorKind, result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| if error.kind() == harmless { Ok(T::default()) } else { Err(error) })
}

impl Store for Directory {
    async fn list(&self, folder: &str) -> anyhow::Result<Vec<String>> {
        let names = |folder: &Path| {
            fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
        };
        self.retried(folder, |folder| unless(ErrorKind::NotFound, names(folder))).await
    }

    async fn get(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        self.retried(path, |path| fs::read(path)).await
    }

    async fn put(&self, path: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        self.retried(path, |path| self.write(path, &bytes)).await
    }

    async fn put_if_absent(&self, path: &str, scratch: &str, bytes: &[u8]) -> anyhow::Result<()> {
        self.retried(scratch, |scratch| self.write(scratch, bytes)).await?;
        // Unlike a rename, a link never replaces a file.
        let link = |path: &Path| unless(ErrorKind::AlreadyExists, fs::hard_link(self.0.join(scratch), path));
        self.retried(path, |path| self.in_folder(path, || link(path))).await
    }

    async fn move_if_present(&self, from: &str, to: &str) -> anyhow::Result<()> {
        self.retried(to, |to| self.in_folder(to, || unless(ErrorKind::NotFound, fs::rename(self.0.join(from), to))))
            .await
    }

    async fn remove(&self, path: &str) -> anyhow::Result<()> {
        self.retried(path, |path| unless(ErrorKind::NotFound, fs::remove_file(path))).await
    }
}
