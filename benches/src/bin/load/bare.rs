//! The limit of one call on this machine: the same exchange with two peers, without Axon.
//!
//! One thread writes a message to two others over blocking TCP on loopback, and reads their
//! answers. For a put, each of the three also overwrites a block of a file, and syncs it. There is
//! no TLS, and no runtime.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

const MESSAGE_BYTES: usize = 300;
const ANSWER_BYTES: usize = 16;
const BLOCK_BYTES: usize = 4096;

/// Repeats the exchange for `length`, and returns how long each one took. If there is a
/// `directory`, the exchange includes the syncs of files in it. Blocks.
pub fn measure(directory: Option<&Path>, length: Duration) -> io::Result<Vec<Duration>> {
    let log = open_log(directory)?;
    let mut peers = [start_peer(open_log(directory)?)?, start_peer(open_log(directory)?)?];

    let begun = Instant::now();
    let mut latencies = Vec::new();
    while latencies.is_empty() || begun.elapsed() < length {
        let sent = Instant::now();
        for peer in &mut peers {
            peer.write_all(&[0; MESSAGE_BYTES])?;
        }
        sync_block(log.as_ref())?;
        for peer in &mut peers {
            peer.read_exact(&mut [0; ANSWER_BYTES])?;
        }
        latencies.push(sent.elapsed());
    }
    Ok(latencies)
}

fn open_log(directory: Option<&Path>) -> io::Result<Option<File>> {
    directory.map(tempfile::tempfile_in).transpose()
}

fn sync_block(log: Option<&File>) -> io::Result<()> {
    let Some(log) = log else { return Ok(()) };
    log.write_all_at(&[1; BLOCK_BYTES], 0)?;
    log.sync_data()
}

/// Starts a thread that answers each message, until the returned connection is closed.
fn start_peer(log: Option<File>) -> io::Result<TcpStream> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let connection = TcpStream::connect(listener.local_addr()?)?;
    let (mut accepted, _) = listener.accept()?;
    connection.set_nodelay(true)?;
    accepted.set_nodelay(true)?;

    thread::spawn(move || -> io::Result<()> {
        loop {
            accepted.read_exact(&mut [0; MESSAGE_BYTES])?;
            sync_block(log.as_ref())?;
            accepted.write_all(&[0; ANSWER_BYTES])?;
        }
    });
    Ok(connection)
}
