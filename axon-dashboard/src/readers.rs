//! Counts the readers of the stream, and shares their limit between users.
//!
//! A user gets another stream only while it has fewer than are free. So one user gets at most half
//! of all, the next one half of the rest, and no running stream has to be ended. This is the
//! "dynamic threshold" of Choudhury and Hahne, *Dynamic Queue Length Thresholds for Shared-Memory
//! Packet Switches*, 1998.

use tokio::sync::watch;

/// The maximum number of readers of all users.
const READERS_MAX: usize = 128;

/// The user of each reader.
#[derive(Debug, Clone, Default)]
pub(crate) struct Readers(watch::Sender<Vec<String>>);

/// The right to read the stream; released when dropped.
#[derive(Debug)]
pub struct ReaderPermit {
    readers: Readers,
    user: String,
}

impl Readers {
    /// Adds a reader; `None` if `user` has too many.
    pub(crate) fn admit(&self, user: String) -> Option<ReaderPermit> {
        let is_admitted = self.0.send_if_modified(|users| {
            let held = users.iter().filter(|other| **other == user).count();
            let free = READERS_MAX - users.len();
            if held >= free {
                return false;
            }
            users.push(user.clone());
            true
        });
        is_admitted.then(|| ReaderPermit { readers: self.clone(), user })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// Waits until all permits are dropped.
    pub(crate) async fn until_empty(&self) {
        // The sender is in `self`, so this cannot fail.
        let _ = self.0.subscribe().wait_for(Vec::is_empty).await;
    }
}

impl Drop for ReaderPermit {
    fn drop(&mut self) {
        self.readers.0.send_modify(|users| {
            let position = users.iter().position(|user| *user == self.user);
            users.swap_remove(position.expect("each permit has an entry"));
        });
    }
}
