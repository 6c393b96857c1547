//! Counts the subscribers of the stream, and shares their limit between users.
//!
//! A user gets another stream only while it has fewer than are free. So one user gets at most half
//! of all, the next one half of the rest, and no running stream has to be ended. This is the
//! "dynamic threshold" of Choudhury and Hahne, *Dynamic Queue Length Thresholds for Shared-Memory
//! Packet Switches*, 1998.

use tokio::sync::watch;

/// The maximum number of subscribers of all users.
const SUBSCRIBERS_MAX: usize = 128;

/// The user of each subscriber.
#[derive(Debug, Clone, Default)]
pub(crate) struct Subscribers(watch::Sender<Vec<String>>);

/// The right to read the stream; released when dropped.
#[derive(Debug)]
pub struct SubscriberPermit {
    subscribers: Subscribers,
    user: String,
}

impl Subscribers {
    /// Adds a subscriber; `None` if `user` has too many.
    pub(crate) fn admit(&self, user: String) -> Option<SubscriberPermit> {
        let is_admitted = self.0.send_if_modified(|users| {
            let held = users.iter().filter(|other| **other == user).count();
            let free = SUBSCRIBERS_MAX - users.len();
            if held >= free {
                return false;
            }
            users.push(user.clone());
            true
        });
        is_admitted.then(|| SubscriberPermit { subscribers: self.clone(), user })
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

impl Drop for SubscriberPermit {
    fn drop(&mut self) {
        self.subscribers.0.send_modify(|users| {
            let position = users.iter().position(|user| *user == self.user);
            users.swap_remove(position.expect("each permit has an entry"));
        });
    }
}
