//! The calls that wait for the writer of the log, in their order.
//!
//! Saving the committed position is deferred, because nobody waits for it. Such a request does not
//! wake the writer, and is written with the next other request.

use super::writer::WalRequest;
use crate::runtime::WorkerQueue;
use std::collections::VecDeque;

/// The waiting calls. A new queue is closed.
#[derive(Default)]
pub(super) struct WriteQueue {
    requests: VecDeque<WalRequest>,
    /// Wakes the writer. `None` while the queue is closed.
    wake: Option<WorkerQueue<()>>,
    /// The writer was woken, and has not read the queue since.
    woken: bool,
}

impl WriteQueue {
    /// Starts to accept requests.
    pub(super) fn open(&mut self, wake: WorkerQueue<()>) {
        self.wake = Some(wake);
    }

    /// Adds `request` and wakes the writer. Returns the requests that will never be written,
    /// because the queue is closed or the writer has ended.
    pub(super) fn add(&mut self, request: WalRequest) -> Vec<WalRequest> {
        let Some(wake) = &self.wake else { return vec![request] };

        // A deferred request replaces one right before it: only the latest position is needed.
        let is_deferred = request.is_deferred();
        if is_deferred && self.requests.back().is_some_and(WalRequest::is_deferred) {
            self.requests.pop_back();
        }
        self.requests.push_back(request);

        if !is_deferred && !self.woken {
            if wake.push(()).is_err() {
                return self.close();
            }
            self.woken = true;
        }
        Vec::new()
    }

    /// Takes the requests of the next group: the first one, and as many more as fit into
    /// `bytes_max`.
    pub(super) fn take(&mut self, bytes_max: usize) -> Vec<WalRequest> {
        self.woken = false;

        let mut count = 0;
        let mut bytes = 0;
        for request in &self.requests {
            bytes += request.change.bytes();
            if bytes > bytes_max && count > 0 {
                break;
            }
            count += 1;
        }
        self.requests.drain(..count).collect()
    }

    /// Rejects all later requests, and returns those that wait.
    pub(super) fn close(&mut self) -> Vec<WalRequest> {
        self.wake = None;
        std::mem::take(&mut self.requests).into()
    }
}
