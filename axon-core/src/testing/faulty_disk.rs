//! An in-memory disk that loses writes, tears them and fails, as real disks do.
//!
//! It tracks what is durable separately from what was merely written:
//!
//! * A write is durable after `sync` of its file, and a name after `sync_dir` of its directory.
//! * [`crash`](FaultyDisk::crash) returns the disk as found afterwards. Each unsynced sector of
//!   512 bytes holds one of its states since the last sync, and any unsynced change of a name may
//!   be missing. The seed decides.
//! * A failed sync loses the data that it should have made durable, and a later sync does not bring
//!   it back. Real kernels behave this way, which is why a sync is never retried.
//!
//! Its space is unlimited until [`leave_free`](FaultyDisk::leave_free) sets a limit. Then an
//! allocation, or a write beyond the blocks that a file occupies, can fail because the disk is
//! full. Files are sparse: a hole occupies nothing.
//!
//! A clone is the same disk. Files may stay open across renames and removals.

use super::file_contents::{FileContents, FileOp, Unsynced};
use super::occupancy::Occupancy;
use super::rng::Rng;
use crate::storage::disk::{Disk, DiskFile, DiskSpace, IfMissing};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::ThreadId;
use std::time::Duration;

/// The size of a disk without a limit.
const UNLIMITED: u64 = 1 << 50;

/// The error that a failing call returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// The device failed (`EIO`).
    Io,
    /// There is no space left (`ENOSPC`).
    NoSpace,
    /// The process has no file descriptor left (`EMFILE`).
    NoDescriptor,
}

impl Fault {
    fn error(self) -> io::Error {
        io::Error::from_raw_os_error(match self {
            Self::Io => 5,
            Self::NoSpace => 28,
            Self::NoDescriptor => 24,
        })
    }
}

/// An in-memory disk. See the module documentation.
#[derive(Clone, Default)]
pub struct FaultyDisk(Arc<Mutex<FaultyDiskState>>);

opaque_debug!(FaultyDisk);

/// The position of a file in [`FaultyDiskState::files`]. It stays the same across renames.
type Inode = usize;

#[derive(Default)]
struct FaultyDiskState {
    /// All files that ever existed: a removed one may still be open.
    files: Vec<FileContents>,
    directories: BTreeSet<PathBuf>,
    names: BTreeMap<PathBuf, Inode>,
    durable_names: BTreeMap<PathBuf, Inode>,
    /// The changes that lead from `durable_names` to `names`, in order.
    unsynced_names: Vec<NameChange>,

    /// Calls that changed something, or failed to.
    operations: u64,
    writes: u64,
    syncs: u64,
    bytes_read: u64,
    /// The threads that have read from a file.
    readers: HashSet<ThreadId>,

    /// Once there were this many operations, calls fail and have no effect.
    power_ends_at: Option<u64>,
    failing_write: Option<PlannedFault>,
    failing_sync: Option<PlannedFault>,
    /// No file can be opened.
    out_of_descriptors: bool,
    /// `None` if the space is unlimited.
    size: Option<Size>,
    /// How long a sync takes.
    sync_time: Duration,
    /// Whether syncs block.
    hangs: bool,
}

/// A write or a sync that is going to fail.
#[derive(Clone, Copy)]
struct PlannedFault {
    /// The number of the call among all of its kind, from 1.
    call: u64,
    fault: Fault,
}

/// The size of a disk.
#[derive(Clone, Copy)]
struct Size {
    total: u64,
    /// The part that is not available to these files.
    used_by_others: u64,
}

/// A change of the entries of a directory.
#[derive(Clone)]
enum NameChange {
    Create { path: PathBuf, file: Inode },
    Rename { from: PathBuf, to: PathBuf, file: Inode },
    Remove { path: PathBuf },
}

impl NameChange {
    /// Returns the directory whose sync makes it durable.
    fn directory(&self) -> &Path {
        match self {
            Self::Create { path, .. } | Self::Remove { path } => parent(path),
            Self::Rename { to, .. } => parent(to),
        }
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, Inode>) {
        match self {
            Self::Create { path, file } => {
                names.insert(path.clone(), *file);
            }
            Self::Rename { from, to, file } => {
                names.remove(from);
                names.insert(to.clone(), *file);
            }
            Self::Remove { path } => {
                names.remove(path);
            }
        }
    }
}

impl FaultyDisk {
    /// Creates an empty disk without faults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power cut, and returns the disk as found afterwards. All later calls on this one
    /// fail.
    #[must_use]
    pub fn crash(&self, seed: u64) -> Self {
        let mut state = self.state();
        state.power_ends_at = Some(0);
        let mut rng = Rng::new(seed);

        let mut names = state.durable_names.clone();
        let unsynced = Unsynced::draw(&mut rng);
        for change in &state.unsynced_names {
            if unsynced.written_count(1, &mut rng) == 1 {
                change.apply(&mut names);
            }
        }

        let mut image = FaultyDiskState {
            directories: state.directories.clone(),
            ..FaultyDiskState::default()
        };
        for (path, file) in names {
            let unsynced = Unsynced::draw(&mut rng);
            let before = &state.files[file];
            image.add(path, before.after_crash(unsynced, &mut rng), before.occupied.clone());
        }
        Self(Arc::new(Mutex::new(image)))
    }

    /// Returns a copy of the current contents in which everything is durable.
    #[must_use]
    pub fn fork(&self) -> Self {
        self.fork_directory(Path::new(""), Path::new(""))
    }

    /// Like [`fork`](Self::fork), but copies only what is in the directory `from`, and puts it into
    /// the directory `to`.
    #[must_use]
    pub fn fork_directory(&self, from: &Path, to: &Path) -> Self {
        let state = self.state();
        let moved = |path: &Path| Some(to.join(path.strip_prefix(from).ok()?));

        let mut image = FaultyDiskState::default();
        for directory in state.directories.iter().filter_map(|path| moved(path)) {
            image.directories.extend(directory.ancestors().map(Path::to_path_buf));
        }
        for (path, file) in &state.names {
            let Some(path) = moved(path) else { continue };
            let before = &state.files[*file];
            image.add(path, before.now.clone(), before.occupied.clone());
        }
        Self(Arc::new(Mutex::new(image)))
    }

    /// Returns the number of calls so far that changed something, or failed to.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.state().operations
    }

    /// Returns the number of file syncs so far.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// Returns the number of bytes read so far.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.state().bytes_read
    }

    /// Cuts the power after `operations` calls in total (see [`operations`](Self::operations)).
    /// Later calls fail and change nothing. [`crash`](Self::crash) then decides what is left.
    pub fn cut_power_after(&self, operations: u64) {
        self.state().power_ends_at = Some(operations);
    }

    /// Fails the `nth` write from now on without writing anything; 1 is the next one.
    pub fn fail_write(&self, nth: u64, fault: Fault) {
        let mut state = self.state();
        state.failing_write = Some(PlannedFault { call: state.writes + nth, fault });
    }

    /// Fails the `nth` file sync from now on; 1 is the next one.
    pub fn fail_sync(&self, nth: u64, fault: Fault) {
        let mut state = self.state();
        state.failing_sync = Some(PlannedFault { call: state.syncs + nth, fault });
    }

    /// Makes opening a file fail for lack of file descriptors, until called with `false`.
    pub fn exhaust_descriptors(&self, exhausted: bool) {
        self.state().out_of_descriptors = exhausted;
    }

    /// Limits the disk to `total` bytes, of which `free` are free now; others use the rest.
    pub fn leave_free(&self, free: u64, total: u64) {
        let mut state = self.state();
        let used_by_others = total.saturating_sub(state.occupied() + free);
        state.size = Some(Size { total, used_by_others });
    }

    /// Gives the disk `total` bytes, of which nothing else takes any.
    pub fn set_size(&self, total: u64) {
        self.state().size = Some(Size { total, used_by_others: 0 });
    }

    /// Makes every file sync take `time`. Not for simulations: it blocks the thread.
    pub fn slow_syncs(&self, time: Duration) {
        self.state().sync_time = time;
    }

    /// Returns the threads that have read from a file since the last call.
    pub fn take_readers(&self) -> HashSet<ThreadId> {
        std::mem::take(&mut self.state().readers)
    }

    /// Blocks file syncs until called with `false`. Not for simulations: they block the thread.
    pub fn hang(&self, hangs: bool) {
        self.state().hangs = hangs;
    }

    /// Lists the files, sorted.
    #[must_use]
    pub fn paths(&self) -> Vec<PathBuf> {
        self.state().names.keys().cloned().collect()
    }

    /// Returns the contents of a file, if it exists.
    #[must_use]
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.state();
        state.names.get(path).map(|file| state.files[*file].now.clone())
    }

    /// Flips a bit of a file, durably.
    ///
    /// # Panics
    /// If the file does not have that byte.
    pub fn flip(&self, path: &Path, offset: u64, bit: u8) {
        self.damage(path, |bytes| bytes[offset as usize] ^= 1 << bit);
    }

    /// Truncates a file, durably.
    pub fn truncate(&self, path: &Path, len: u64) {
        self.damage(path, |bytes| bytes.truncate(len as usize));
    }

    /// Overwrites a part of a file with zeros, durably.
    pub fn zero(&self, path: &Path, range: Range<u64>) {
        self.damage(path, |bytes| bytes[range.start as usize..range.end as usize].fill(0));
    }

    /// Applies `damage` to both the current and the durable contents of a file.
    fn damage(&self, path: &Path, damage: impl Fn(&mut Vec<u8>)) {
        let mut state = self.state();
        let file = *state.names.get(path).expect("the file to damage exists");
        damage(&mut state.files[file].now);
        damage(&mut state.files[file].durable);
    }

    fn state(&self) -> MutexGuard<'_, FaultyDiskState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FaultyDiskState {
    /// Adds a file whose name and contents are durable.
    fn add(&mut self, path: PathBuf, bytes: Vec<u8>, occupied: Occupancy) {
        let file = self.files.len();
        self.files.push(FileContents::synced(bytes, occupied));
        self.names.insert(path.clone(), file);
        self.durable_names.insert(path, file);
    }

    /// Creates an empty file.
    fn create(&mut self, path: &Path) -> io::Result<Inode> {
        self.require_directory(parent(path))?;
        self.count_operation()?;

        let file = self.files.len();
        self.files.push(FileContents::default());
        self.change_names(NameChange::Create { path: path.to_owned(), file });
        Ok(file)
    }

    /// Counts a call that changes something; fails if the power is off.
    fn count_operation(&mut self) -> io::Result<()> {
        self.require_power()?;
        self.operations += 1;
        Ok(())
    }

    fn require_power(&self) -> io::Result<()> {
        match self.power_ends_at {
            Some(end) if self.operations >= end => Err(Fault::Io.error()),
            _ => Ok(()),
        }
    }

    /// Returns the bytes occupied by files that have a name.
    fn occupied(&self) -> u64 {
        self.names.values().map(|file| self.files[*file].occupied.bytes()).sum()
    }

    fn space(&self) -> DiskSpace {
        let unlimited = Size { total: UNLIMITED, used_by_others: 0 };
        let Size { total, used_by_others } = self.size.unwrap_or(unlimited);
        DiskSpace { free: total.saturating_sub(self.occupied() + used_by_others), total }
    }

    /// Fails if the disk has no space for `range` of the file.
    fn require_space(&self, file: Inode, range: Range<u64>) -> io::Result<()> {
        let growth = self.files[file].occupied.growth(&range);
        if self.size.is_some() && growth > self.space().free {
            return Err(Fault::NoSpace.error());
        }
        Ok(())
    }

    fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }

    fn file(&self, path: &Path) -> io::Result<Inode> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("no {}", path.display()));
        self.names.get(path).copied().ok_or_else(missing)
    }

    fn require_directory(&self, directory: &Path) -> io::Result<()> {
        if !self.directories.contains(directory) {
            return Err(io::Error::new(io::ErrorKind::NotFound, "no such directory"));
        }
        Ok(())
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, if_missing: IfMissing) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state();
        state.require_power()?;
        if state.out_of_descriptors {
            return Err(Fault::NoDescriptor.error());
        }

        let file = match state.file(path) {
            Ok(file) => file,
            Err(_) if if_missing == IfMissing::Create => state.create(path)?,
            Err(error) => return Err(error),
        };
        Ok(Arc::new(FaultyFile { disk: self.clone(), file }))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        state.require_directory(directory)?;

        let inside = state.names.keys().filter(|path| parent(path) == directory);
        let name = |path: &PathBuf| Some(path.file_name()?.to_string_lossy().into_owned());
        Ok(inside.filter_map(name).collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state();
        Ok(state.names.contains_key(path) || state.directories.contains(path))
    }

    fn create_dir(&self, directory: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.count_operation()?;
        state.directories.extend(directory.ancestors().map(Path::to_path_buf));
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let file = state.file(from)?;
        state.require_directory(parent(to))?;
        state.count_operation()?;
        state.change_names(NameChange::Rename { from: from.to_owned(), to: to.to_owned(), file });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.file(path)?;
        state.count_operation()?;
        state.change_names(NameChange::Remove { path: path.to_owned() });
        Ok(())
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.require_directory(directory)?;
        state.count_operation()?;

        let inside = |change: &mut NameChange| change.directory() == directory;
        let synced: Vec<NameChange> = state.unsynced_names.extract_if(.., inside).collect();
        for change in synced {
            change.apply(&mut state.durable_names);
        }
        Ok(())
    }

    fn space(&self, _: &Path) -> io::Result<DiskSpace> {
        Ok(self.state().space())
    }
}

/// An open file of a [`FaultyDisk`].
struct FaultyFile {
    disk: FaultyDisk,
    file: Inode,
}

impl DiskFile for FaultyFile {
    fn len(&self) -> io::Result<u64> {
        let state = self.disk.state();
        state.require_power()?;
        let file = &state.files[self.file];
        Ok(file.allocated.max(file.now.len() as u64))
    }

    fn allocated(&self) -> io::Result<u64> {
        Ok(self.disk.state().files[self.file].occupied.bytes())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_operation()?;
        state.files[self.file].apply(FileOp::Length(len));
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.readers.insert(std::thread::current().id());
        state.require_power()?;
        state.bytes_read += buffer.len() as u64;

        let begin = offset as usize;
        let bytes = state.files[self.file].now.get(begin..begin + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_operation()?;

        state.writes += 1;
        if let Some(PlannedFault { call, fault }) = state.failing_write
            && call == state.writes
        {
            return Err(fault.error());
        }
        state.require_space(self.file, offset..offset + bytes.len() as u64)?;

        // Make the zeros that `allocate` has put off.
        let file = &mut state.files[self.file];
        if file.allocated > file.now.len() as u64 {
            file.apply(FileOp::Length(file.allocated));
        }
        file.apply(FileOp::Write { offset: offset as usize, bytes: bytes.to_vec() });
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        // The disk is not locked during the waits, so that other calls go on.
        let time = self.disk.state().sync_time;
        if !time.is_zero() {
            std::thread::sleep(time);
        }
        while self.disk.state().hangs {
            std::thread::sleep(Duration::from_millis(10));
        }

        let mut state = self.disk.state();
        state.count_operation()?;

        state.syncs += 1;
        if let Some(PlannedFault { call, fault }) = state.failing_sync
            && call == state.syncs
        {
            state.files[self.file].fail_sync();
            return Err(fault.error());
        }
        state.files[self.file].sync();
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.count_operation()?;
        state.require_space(self.file, 0..len)?;

        // The zeros are made at the first write: most such files are never used.
        state.files[self.file].occupied.fill(&(0..len));
        state.files[self.file].allocated = len;
        Ok(())
    }
}
