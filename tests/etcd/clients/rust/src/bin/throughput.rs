//! Prints the puts or gets a second of many tasks that share one client. `load --targets etcd-client` runs it.
//!
//! Arguments: `put|get TASKS KEYS VALUE_BYTES WARMUP_MS MEASURED_MS ENDPOINT...`

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

static CALLS: AtomicU64 = AtomicU64::new(0);

#[tokio::main]
async fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [tasks, keys, value_bytes, warmup, measured] =
        std::array::from_fn(|at| args[at + 1].parse::<u64>().expect("a number"));
    let is_put = args[0] == "put";
    assert!(is_put || args[0] == "get", "only puts and gets");
    let client = etcd_client::Client::connect(&args[6..], None).await.expect("etcd runs");
    let mut running = tokio::task::JoinSet::new();
    for _ in 0..tasks {
        let (mut client, random) = (client.kv_client(), RandomState::new());
        let value: Vec<u8> = (0..value_bytes).map(|at| random.hash_one(at) as u8).collect();
        running.spawn(async move {
            for number in 0_u64.. {
                let key = format!("key-{:012}", random.hash_one(number) % keys);
                if is_put {
                    client.put(key, value.clone(), None).await.expect("a put succeeds");
                } else {
                    assert_eq!(client.get(key, None).await.expect("a get succeeds").count(), 1);
                }
                CALLS.fetch_add(1, Relaxed);
            }
        });
    }
    tokio::time::sleep(Duration::from_millis(warmup)).await;
    let before = CALLS.load(Relaxed);
    tokio::time::sleep(Duration::from_millis(measured)).await;
    assert!(running.try_join_next().is_none(), "a task has failed");
    println!("{}", (CALLS.load(Relaxed) - before) as f64 * 1e3 / measured as f64);
}
