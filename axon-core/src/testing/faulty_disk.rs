//! An in-memory disk that loses writes, tears them and fails, as real disks do.
//!
//! It tracks what is durable separately from what was merely written:
//!
//! * a write is durable after `sync` of its file, a name after `sync_dir` of its directory;
//! * [`crash`](FaultyDisk::crash) returns the disk as found afterwards: each unsynced sector of 512 bytes
//!   holds one of its states since the last sync, and any unsynced change of a name may be missing; the seed
//!   decides;
//! * a failed sync loses the data it should have made durable, and a later sync does not bring it back: real
//!   kernels behave this way, which is why a sync is never retried.
//!
//! Its space is unlimited until [`leave_free`](FaultyDisk::leave_free) sets a limit; then an allocation, or a
//! write beyond the blocks that a file occupies, can fail because the disk is full. Files are sparse: a
//! hole occupies nothing.
//!
//! A clone is the same disk. Files may stay open across renames and removals.

use super::occupancy::Occupancy;
use super::rng::Rng;
use crate::storage::disk::{Disk, DiskFile, DiskSpace};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::ThreadId;
use std::time::Duration;

const SECTOR: usize = 512;
/// The size of a disk without a limit.
const UNLIMITED: u64 = 1 << 50;

/// The error that a failing call returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
pub struct FaultyDisk(Arc<Mutex<State>>);

opaque_debug!(FaultyDisk);

#[derive(Default)]
struct State {
    files: Vec<Contents>,
    directories: BTreeSet<PathBuf>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    /// Changes of names that are not synced yet, in order.
    renamings: Vec<Renaming>,
    /// Calls that changed something, or failed to.
    operations: u64,
    writes: u64,
    syncs: u64,
    bytes_read: u64,
    /// Calls from this one on fail and have no effect.
    power_ends_at: Option<u64>,
    failing_write: Option<(u64, Fault)>,
    failing_sync: Option<(u64, Fault)>,
    /// No file can be opened.
    out_of_descriptors: bool,
    /// The size of the disk and the part used by others, if limited.
    limits: Option<(u64, u64)>,
    /// How long a sync takes.
    sync_time: Duration,
    /// The threads that have read from a file.
    readers: HashSet<ThreadId>,
    /// Whether syncs block.
    hangs: bool,
}

#[derive(Clone)]
enum Renaming {
    Create(PathBuf, usize),
    Rename(PathBuf, PathBuf, usize),
    Remove(PathBuf),
}

impl Renaming {
    fn path(&self) -> &Path {
        match self {
            Self::Create(path, _) | Self::Rename(_, path, _) | Self::Remove(path) => path,
        }
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, usize>) {
        match self {
            Self::Create(path, file) => {
                names.insert(path.clone(), *file);
            }
            Self::Rename(from, to, file) => {
                names.remove(from);
                names.insert(to.clone(), *file);
            }
            Self::Remove(path) => {
                names.remove(path);
            }
        }
    }
}

#[derive(Clone, Default)]
struct Contents {
    now: Vec<u8>,
    durable: Vec<u8>,
    /// The changes that lead from `durable` to `now`.
    unsynced: Vec<Change>,
    occupied: Occupancy,
    /// Bytes that were allocated.
    allocated: u64,
}

#[derive(Clone)]
enum Change {
    Write(u64, Vec<u8>),
    Length(u64),
}

/// Truncates `bytes`, or extends it with zeros. Without optimization, `Vec::resize` takes half the time of a test.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.append(&mut vec![0; len - bytes.len()]);
}

impl Contents {
    fn apply(&mut self, change: Change) {
        match &change {
            Change::Write(offset, bytes) => {
                let (begin, end) = (*offset as usize, *offset as usize + bytes.len());
                if self.now.len() < end {
                    resize(&mut self.now, end);
                }
                self.now[begin..end].copy_from_slice(bytes);
                self.occupied.fill(&(*offset..end as u64));
            }
            Change::Length(len) => {
                resize(&mut self.now, *len as usize);
                self.occupied.truncate(*len);
            }
        }
        self.unsynced.push(change);
    }

    fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            match change {
                Change::Write(offset, bytes) => {
                    let (begin, end) = (offset as usize, offset as usize + bytes.len());
                    if self.durable.len() < end {
                        resize(&mut self.durable, end);
                    }
                    self.durable[begin..end].copy_from_slice(&bytes);
                }
                Change::Length(len) => resize(&mut self.durable, len as usize),
            }
        }
    }

    /// Returns the contents after a crash: each sector in one of its states since the last sync.
    fn survivor(&self, unsynced: Unsynced, rng: &mut Rng) -> Vec<u8> {
        let mut lens = vec![self.durable.len()];
        for change in &self.unsynced {
            let len = *lens.last().expect("it starts with one element");
            lens.push(match change {
                Change::Write(offset, bytes) => len.max(*offset as usize + bytes.len()),
                Change::Length(len) => *len as usize,
            });
        }
        let len = lens[unsynced.written_count(lens.len() - 1, rng)];
        let mut found = self.durable.clone();
        resize(&mut found, len);
        for sector in self.unsynced_sectors() {
            let begin = sector * SECTOR;
            let touches = |change: &&Change| match change {
                Change::Write(offset, bytes) => {
                    let (from, to) = (*offset as usize, *offset as usize + bytes.len());
                    from < begin + SECTOR && to > begin
                }
                Change::Length(_) => false,
            };
            let changes: Vec<&Change> = self.unsynced.iter().filter(touches).collect();
            for change in &changes[..unsynced.written_count(changes.len(), rng)] {
                let Change::Write(offset, bytes) = change else { continue };
                let offset = *offset as usize;
                let from = begin.max(offset);
                let to = (begin + SECTOR).min(offset + bytes.len()).min(len);
                if from < to {
                    found[from..to].copy_from_slice(&bytes[from - offset..to - offset]);
                }
            }
        }
        found
    }

    fn unsynced_sectors(&self) -> BTreeSet<usize> {
        let sectors = self.unsynced.iter().map(|change| match change {
            Change::Write(offset, bytes) => {
                let (begin, end) = (*offset as usize, *offset as usize + bytes.len());
                begin / SECTOR..end.div_ceil(SECTOR)
            }
            Change::Length(_) => 0..0,
        });
        sectors.flatten().collect()
    }
}

/// What happens to unsynced changes in a crash.
#[derive(Clone, Copy)]
enum Unsynced {
    Lost,
    Written,
    Torn,
}

impl Unsynced {
    fn draw(rng: &mut Rng) -> Self {
        match rng.below(4) {
            0 => Self::Lost,
            1 => Self::Written,
            _ => Self::Torn,
        }
    }

    /// Returns how many of `changes` consecutive changes reached the disk.
    fn written_count(self, changes: usize, rng: &mut Rng) -> usize {
        match self {
            Self::Lost => 0,
            Self::Written => changes,
            Self::Torn => rng.below(changes as u64 + 1) as usize,
        }
    }
}

impl FaultyDisk {
    /// Creates an empty disk without faults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power cut: returns the disk as found afterwards. All later calls on this one fail.
    #[must_use]
    pub fn crash(&self, seed: u64) -> Self {
        let mut state = self.state();
        state.power_ends_at = Some(0);
        let mut rng = Rng::new(seed);
        let mut names = state.durable_names.clone();
        let unsynced = Unsynced::draw(&mut rng);
        for renaming in &state.renamings {
            if unsynced.written_count(1, &mut rng) == 1 {
                renaming.apply(&mut names);
            }
        }
        let mut image = State { directories: state.directories.clone(), ..State::default() };
        for (path, file) in names {
            let unsynced = Unsynced::draw(&mut rng);
            let before = &state.files[file];
            image.add(path, before.survivor(unsynced, &mut rng), before.occupied.clone());
        }
        Self(Arc::new(Mutex::new(image)))
    }

    /// Returns a copy of the current contents in which everything is durable.
    #[must_use]
    pub fn fork(&self) -> Self {
        let state = self.state();
        let mut image = State { directories: state.directories.clone(), ..State::default() };
        for (path, file) in &state.names {
            let before = &state.files[*file];
            image.add(path.clone(), before.now.clone(), before.occupied.clone());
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

    /// Cuts the power after `operations` calls in total (see [`operations`](Self::operations)): later calls
    /// fail and change nothing. [`crash`](Self::crash) then decides what is left.
    pub fn cut_power_after(&self, operations: u64) {
        self.state().power_ends_at = Some(operations);
    }

    /// Fails the `nth` write from now on without writing anything; 1 is the next one.
    pub fn fail_write(&self, nth: u64, fault: Fault) {
        let mut state = self.state();
        state.failing_write = Some((state.writes + nth, fault));
    }

    /// Fails the `nth` file sync from now on; 1 is the next one.
    pub fn fail_sync(&self, nth: u64, fault: Fault) {
        let mut state = self.state();
        state.failing_sync = Some((state.syncs + nth, fault));
    }

    /// Makes opening a file fail for lack of file descriptors, until called with `false`.
    pub fn exhaust_descriptors(&self, exhausted: bool) {
        self.state().out_of_descriptors = exhausted;
    }

    /// Limits the disk to `total` bytes, of which `free` are free now; others use the rest.
    pub fn leave_free(&self, free: u64, total: u64) {
        let mut state = self.state();
        let others = total.saturating_sub(state.occupied() + free);
        state.limits = Some((total, others));
    }

    /// Gives the disk `total` bytes, of which nothing else takes any.
    pub fn set_size(&self, total: u64) {
        self.state().limits = Some((total, 0));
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

    /// Cuts a file short, durably.
    pub fn truncate(&self, path: &Path, len: u64) {
        self.damage(path, |bytes| bytes.truncate(len as usize));
    }

    /// Overwrites a part of a file with zeros, durably.
    pub fn zero(&self, path: &Path, range: Range<u64>) {
        self.damage(path, |bytes| bytes[range.start as usize..range.end as usize].fill(0));
    }

    fn damage(&self, path: &Path, damage: impl Fn(&mut Vec<u8>)) {
        let mut state = self.state();
        let file = *state.names.get(path).expect("the file to damage exists");
        damage(&mut state.files[file].now);
        damage(&mut state.files[file].durable);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn add(&mut self, path: PathBuf, bytes: Vec<u8>, mut occupied: Occupancy) {
        let file = self.files.len();
        occupied.truncate(bytes.len() as u64);
        self.files.push(Contents {
            now: bytes.clone(),
            durable: bytes,
            occupied,
            ..Contents::default()
        });
        self.names.insert(path.clone(), file);
        self.durable_names.insert(path, file);
    }

    /// Counts a call that changes something; fails if the power is off.
    fn operate(&mut self) -> io::Result<()> {
        self.powered()?;
        self.operations += 1;
        Ok(())
    }

    fn powered(&self) -> io::Result<()> {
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
        let (total, others) = self.limits.unwrap_or((UNLIMITED, 0));
        DiskSpace { free: total.saturating_sub(self.occupied() + others), total }
    }

    /// Fails if the disk has no space for `range` of the file.
    fn require_space(&self, file: usize, range: Range<u64>) -> io::Result<()> {
        let more = self.files[file].occupied.growth(&range);
        let fits = self.limits.is_none() || more <= self.space().free;
        fits.then_some(()).ok_or_else(|| Fault::NoSpace.error())
    }

    fn change_names(&mut self, renaming: Renaming) {
        renaming.apply(&mut self.names);
        self.renamings.push(renaming);
    }

    fn file(&self, path: &Path) -> io::Result<usize> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("no {}", path.display()));
        self.names.get(path).copied().ok_or_else(missing)
    }

    fn require_directory(&self, directory: &Path) -> io::Result<()> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, "no such directory");
        self.directories.contains(directory).then_some(()).ok_or_else(missing)
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state();
        state.powered()?;
        if state.out_of_descriptors {
            return Err(Fault::NoDescriptor.error());
        }
        let file = match state.file(path) {
            Ok(file) => file,
            Err(error) if !create => return Err(error),
            Err(_) => {
                state.require_directory(parent(path))?;
                state.operate()?;
                state.files.push(Contents::default());
                let file = state.files.len() - 1;
                state.change_names(Renaming::Create(path.to_owned(), file));
                file
            }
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
        state.operate()?;
        state.directories.extend(directory.ancestors().map(Path::to_path_buf));
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let file = state.file(from)?;
        state.require_directory(parent(to))?;
        state.operate()?;
        state.change_names(Renaming::Rename(from.to_owned(), to.to_owned(), file));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.file(path)?;
        state.operate()?;
        state.change_names(Renaming::Remove(path.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.require_directory(directory)?;
        state.operate()?;
        let inside = |renaming: &mut Renaming| parent(renaming.path()) == directory;
        let synced: Vec<Renaming> = state.renamings.extract_if(.., inside).collect();
        for renaming in synced {
            renaming.apply(&mut state.durable_names);
        }
        Ok(())
    }

    fn space(&self, _: &Path) -> io::Result<DiskSpace> {
        Ok(self.state().space())
    }
}

struct FaultyFile {
    disk: FaultyDisk,
    file: usize,
}

impl DiskFile for FaultyFile {
    fn len(&self) -> io::Result<u64> {
        let state = self.disk.state();
        state.powered()?;
        let file = &state.files[self.file];
        Ok(file.allocated.max(file.now.len() as u64))
    }

    fn allocated(&self) -> io::Result<u64> {
        Ok(self.disk.state().files[self.file].occupied.bytes())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.operate()?;
        state.files[self.file].apply(Change::Length(len));
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.readers.insert(std::thread::current().id());
        state.powered()?;
        state.bytes_read += buffer.len() as u64;

        let begin = offset as usize;
        let bytes = state.files[self.file].now.get(begin..begin + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.operate()?;
        state.writes += 1;
        match state.failing_write {
            Some((nth, fault)) if nth == state.writes => Err(fault.error()),
            _ => {
                state.require_space(self.file, offset..offset + bytes.len() as u64)?;
                let file = &mut state.files[self.file];
                if file.allocated > file.now.len() as u64 {
                    file.apply(Change::Length(file.allocated));
                }
                file.apply(Change::Write(offset, bytes.to_vec()));
                Ok(())
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        let time = self.disk.state().sync_time;
        if !time.is_zero() {
            std::thread::sleep(time);
        }
        while self.disk.state().hangs {
            std::thread::sleep(Duration::from_millis(10));
        }
        let mut state = self.disk.state();
        state.operate()?;
        state.syncs += 1;
        match state.failing_sync {
            Some((nth, fault)) if nth == state.syncs => {
                state.files[self.file].unsynced.clear();
                Err(fault.error())
            }
            _ => {
                state.files[self.file].sync();
                Ok(())
            }
        }
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.operate()?;
        state.require_space(self.file, 0..len)?;
        // The zeros are made at the first write: most such files are never used.
        state.files[self.file].occupied.fill(&(0..len));
        state.files[self.file].allocated = len;
        Ok(())
    }
}
