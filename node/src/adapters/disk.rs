//! The disk port, implemented on a directory of the file system.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::{anyhow, bail};
use proffer_cluster::ports::disk::{Disk, DiskError, check_name};

use crate::limits::PADDING_BYTES;
use crate::secrets::warn_if_public;

/// Name of the file that a process locks while it uses the directory. A [`Disk`] never lists this name.
const LOCK_NAME: &str = ".lock";

/// A directory that this process has locked for its exclusive use.
#[derive(Debug)]
pub struct FileDisk {
    path: PathBuf,
    directory: File,
    // Files once used stay open: the log appends to one thousands of times a second. A name's entry goes with the name.
    open: Mutex<BTreeMap<String, Arc<OpenFile>>>,
    // The kernel releases it with the process, however that ends.
    _lock: File,
}

/// An open file and its length. Callers must serialize the calls that change one file.
#[derive(Debug)]
struct OpenFile {
    file: File,
    /// The file's length in bytes, without the zero padding at its end.
    len: AtomicU64,
    /// The file's length in bytes with its zero padding. The file has no padding unless this exceeds `len`.
    padded_len: AtomicU64,
}

impl OpenFile {
    fn new(file: File) -> io::Result<Arc<Self>> {
        let len = file.metadata()?.len().into();
        Ok(Arc::new(OpenFile { file, len, padded_len: 0.into() }))
    }

    fn len(&self) -> u64 {
        self.len.load(Ordering::SeqCst)
    }

    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.len())?;
        self.len.fetch_add(bytes.len() as u64, Ordering::SeqCst);
        Ok(())
    }

    /// Writes zeros past the end of the file, unless padding is left. `fallocate` is no substitute: the first write to
    /// each of its blocks changes metadata too.
    fn pad(&self) {
        let len = self.len();
        if len >= self.padded_len.load(Ordering::SeqCst) {
            if self.file.write_all_at(&vec![0; PADDING_BYTES], len).is_err() {
                // Without zeros, syncs are only slower. Other files need the last free bytes more.
                let _ = self.file.set_len(len);
            }
            self.padded_len.store(len + PADDING_BYTES as u64, Ordering::SeqCst);
        }
    }
}

impl FileDisk {
    /// Opens and locks a data directory. Creates the directory if it is missing.
    ///
    /// # Errors
    /// When another process or another `FileDisk` has locked the directory, or a file system call fails.
    pub fn open(path: impl Into<PathBuf>) -> anyhow::Result<FileDisk> {
        let path = path.into();
        let failed = |error: io::Error| {
            anyhow!(
                "cannot use {} as a data directory: {error}; give --data a directory that this user can write to",
                path.display()
            )
        };
        create_dir_durably(&path).map_err(failed)?;
        warn_if_public(&path);
        let directory = File::open(&path).map_err(failed)?;

        let lock_file =
            OpenOptions::new().create(true).truncate(false).mode(0o600).write(true).open(path.join(LOCK_NAME));
        let lock = lock_file.map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => bail!(
                "{} is in use by another process; stop the node that uses it, or choose another directory with --data",
                path.display()
            ),
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }

        let disk = FileDisk { path, directory, open: Mutex::default(), _lock: lock };
        #[cfg(target_os = "linux")]
        disk.evict_cached_pages()?;
        Ok(disk)
    }

    /// Evicts the clean pages of the directory's files from the page cache. Dirty pages stay until recovery syncs them.
    ///
    /// After a failed sync, Linux keeps the pages that it could not write, and marks them clean. This process would read
    /// them, sync without an error, and acknowledge writes behind a hole in the log. The process whose sync failed
    /// cannot be relied on to evict them: it may have been killed while it waited for the disk.
    #[cfg(target_os = "linux")]
    fn evict_cached_pages(&self) -> Result<(), DiskError> {
        use rustix::fs::{Advice, fadvise};

        for name in self.list()? {
            let evict = |file| Ok(fadvise(file, 0, None, Advice::DontNeed)?);
            if let Err(error) = File::open(self.path.join(&name)).and_then(evict) {
                tracing::warn!(
                    %error,
                    file = name,
                    "cannot evict a data file from the page cache; if the node last stopped because a disk sync \
                     failed, reboot the machine, and otherwise ignore this warning"
                );
            }
        }
        Ok(())
    }

    fn file(&self, operation: &'static str, name: &str) -> Result<Arc<OpenFile>, DiskError> {
        check_name(name)?;
        let mut open = self.open.lock().expect("no holder panics");
        if let Some(file) = open.get(name) {
            return Ok(Arc::clone(file));
        }
        let opened = OpenOptions::new().read(true).write(true).open(self.path.join(name));
        let file = opened.and_then(OpenFile::new).map_err(|error| disk_error(operation, name, &error))?;
        open.insert(name.to_owned(), Arc::clone(&file));
        Ok(file)
    }
}

/// Creates a directory and its missing parents, and syncs each into its parent, so that a crash cannot lose the log's
/// directory.
fn create_dir_durably(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    create_dir_durably(parent)?;
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => File::open(parent)?.sync_all(),
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        Err(error) => Err(error),
    }
}

fn disk_error(operation: &'static str, name: &str, error: &io::Error) -> DiskError {
    let name = name.to_owned();
    match error.kind() {
        ErrorKind::NotFound => DiskError::NotFound { name },
        ErrorKind::AlreadyExists => DiskError::Exists { name },
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => DiskError::Full { name },
        _ => DiskError::Io { operation, name, reason: error.to_string() },
    }
}

impl Disk for FileDisk {
    fn create(&self, name: &str) -> Result<(), DiskError> {
        check_name(name)?;
        let created = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(self.path.join(name));
        let file = created.and_then(OpenFile::new).map_err(|error| disk_error("create", name, &error))?;

        // Every append needs this lock, so it is not held while the file system works.
        self.open.lock().expect("no holder panics").insert(name.to_owned(), file);
        Ok(())
    }

    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        self.file("append to", name)?.append(bytes).map_err(|error| disk_error("append to", name, &error))
    }

    fn append_padded(&self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        let file = self.file("append to", name)?;
        file.append(bytes).map_err(|error| disk_error("append to", name, &error))?;
        // Padding for large writes would be used up at once, and double the bytes written.
        if bytes.len() <= PADDING_BYTES / 8 {
            file.pad();
        }
        Ok(())
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        Ok(self.file("measure", name)?.len())
    }

    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        let open = self.file("read", name)?;
        let wanted = buffer.len().min(usize::try_from(open.len().saturating_sub(offset)).unwrap_or(usize::MAX));
        let mut read = 0;
        while read < wanted {
            match open.file.read_at(&mut buffer[read..wanted], offset + read as u64) {
                Ok(0) => break,
                Ok(more) => read += more,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(disk_error("read", name, &error)),
            }
        }
        Ok(read)
    }

    fn truncate(&self, name: &str, len: u64) -> Result<(), DiskError> {
        let open = self.file("truncate", name)?;
        let current_len = open.len();
        if len > current_len {
            let reason = format!("the file has {current_len} bytes, fewer than the requested {len}; report this bug");
            return Err(DiskError::Io { operation: "truncate", name: name.to_owned(), reason });
        }
        open.file.set_len(len).map_err(|error| disk_error("truncate", name, &error))?;
        open.len.store(len, Ordering::SeqCst);
        open.padded_len.store(0, Ordering::SeqCst);
        Ok(())
    }

    fn sync_data(&self, name: &str) -> Result<(), DiskError> {
        self.file("sync", name)?.file.sync_data().map_err(|error| disk_error("sync", name, &error))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        check_name(from)?;
        check_name(to)?;
        fs::rename(self.path.join(from), self.path.join(to)).map_err(|error| disk_error("rename", from, &error))?;

        let mut open = self.open.lock().expect("no holder panics");
        open.remove(to);
        if let Some(file) = open.remove(from) {
            open.insert(to.to_owned(), file);
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        check_name(name)?;
        self.open.lock().expect("no holder panics").remove(name);
        fs::remove_file(self.path.join(name)).map_err(|error| disk_error("remove", name, &error))
    }

    fn close(&self, name: &str) {
        self.open.lock().expect("no holder panics").remove(name);
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        self.directory.sync_all().map_err(|error| disk_error("sync", "the directory", &error))
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        let failed = |error: io::Error| disk_error("list", "the directory", &error);
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if let Ok(name) = entry.file_name().into_string()
                && check_name(&name).is_ok()
                && entry.file_type().map_err(failed)?.is_file()
            {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn free_bytes(&self) -> Option<u64> {
        let status = rustix::fs::fstatvfs(&self.directory).ok()?;
        Some(status.f_bavail.saturating_mul(status.f_frsize))
    }
}

#[cfg(test)]
mod tests {
    use proffer_cluster::ports::testing::disk_conformance::disk_conformance;
    use proffer_cluster::ports::testing::{InlineOffload, RecordedFatal};
    use proffer_cluster::storage::log::{GroupId, Log, LogOptions, LogPorts, Recovery};
    use tempfile::TempDir;

    use super::*;
    use crate::adapters::entropy::SystemEntropy;

    #[test]
    fn it_keeps_the_contract() {
        let directories = TempDir::new().unwrap();
        let count = std::cell::Cell::new(0);
        disk_conformance(|| {
            count.set(count.get() + 1);
            FileDisk::open(directories.path().join(count.get().to_string())).unwrap()
        });
        assert!(count.get() > 5);
    }

    async fn open_log(directory: &Path) -> (Log, Recovery) {
        let ports = LogPorts {
            disk: Arc::new(FileDisk::open(directory).unwrap()),
            offload: Arc::new(InlineOffload),
            fatal: Arc::new(RecordedFatal::default()),
            entropy: Arc::new(SystemEntropy),
        };
        Log::open(LogOptions::default(), ports).await.unwrap()
    }

    #[tokio::test]
    async fn a_log_is_padded_while_it_is_written_and_opens_whenever_its_process_ends() {
        let running = TempDir::new().unwrap();
        let killed = TempDir::new().unwrap();
        let segment = |number: u8| format!("wal-{number:020}.log");
        let is_padded =
            |number| fs::metadata(running.path().join(segment(number))).unwrap().len() > PADDING_BYTES as u64;
        let (log, _) = open_log(running.path()).await;
        log.append(GroupId(1), 1, vec![1]).await.unwrap();
        assert!(is_padded(1));
        log.roll().await.unwrap();
        log.append(GroupId(1), 2, vec![0; 9]).await.unwrap();
        assert_eq!([1, 2].map(is_padded), [false, true]);
        for name in [1, 2].map(segment) {
            fs::copy(running.path().join(&name), killed.path().join(&name)).unwrap();
        }
        log.close().await.unwrap();
        assert!(!is_padded(2));

        let (log, recovery) = open_log(killed.path()).await;
        assert!(recovery.dropped.unwrap().is_padding);
        log.append(GroupId(1), 3, vec![3]).await.unwrap();
        let payloads: Vec<_> =
            log.read(GroupId(1), 1, 4).await.unwrap().into_iter().map(|entry| entry.payload).collect();
        assert_eq!(payloads, [vec![1], vec![0; 9], vec![3]]);
    }

    #[test]
    fn it_knows_what_room_there_is() {
        let directory = TempDir::new().unwrap();
        assert!(FileDisk::open(directory.path()).unwrap().free_bytes().unwrap() > 0);
    }

    #[test]
    fn a_directory_is_opened_once_at_a_time_and_made_if_missing() {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("deep/er");
        let first = FileDisk::open(&path).unwrap();
        let error = FileDisk::open(&path).unwrap_err();
        assert!(error.to_string().starts_with(&format!("{} is in use by another process", path.display())));
        first.create("a").unwrap();
        drop(first);
        let again = FileDisk::open(&path).unwrap();
        assert_eq!(again.list().unwrap(), ["a"], "the lock is not listed");
    }

    #[test]
    fn what_is_not_ours_is_not_listed() {
        let directory = TempDir::new().unwrap();
        let disk = FileDisk::open(directory.path()).unwrap();
        fs::create_dir(directory.path().join("folder")).unwrap();
        fs::write(directory.path().join("Upper Case"), b"").unwrap();
        disk.create("ours").unwrap();
        assert_eq!(disk.list().unwrap(), ["ours"]);
    }
}
