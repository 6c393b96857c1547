//! Every setting of a node, declared once.
//!
//! An entry has the help, the flag, the [syntax](super::syntax) of the value, and the field of
//! [`ArgValues`] that gets it. The environment variable and the key in the settings file are
//! derived from the flag, so the three cannot disagree. The default is that of the field, so a
//! setting of `axon-core` needs only its entry here.
//!
//! `common()` lists a setting in `axon-server --help`, with the first line of its help, which
//! must therefore be a complete summary. A `hidden()` setting is for the launcher or for tests.
//!
//! [`ArgValues`]: super::values::ArgValues

use super::sources::Setting;
use super::syntax::{
    addresses, choice, dependent_choice, duration, hosts, location, networks, optional,
    optional_duration, optional_size, path, size, switch, text,
};
use std::sync::LazyLock;

/// Declares [`SETTINGS`]. Each group is a heading of the help, with entries of this form:
///
/// ```text
/// /// The help.
/// "flag": syntax => field.of.values, rule(), ...;
/// ```
///
/// The rules are optional. Each is a method of [`Setting`], such as [`Setting::never_empty`].
macro_rules! settings {
    ($($group:literal {$(
        $(#[doc = $help:literal])+
        $flag:literal: $syntax:expr => $($field:ident).+ $(, $rule:ident($($argument:expr)?))*;
    )*})*) => {
        /// All settings, in the order of the help.
        pub(super) static SETTINGS: LazyLock<Vec<Setting>> = LazyLock::new(|| vec![$($(
            Setting::new($group, $flag, &[$($help),+], $syntax, |values| &mut values.$($field).+)
                $(.$rule($($argument)?))*,
        )*)*]);
    };
}

settings! {
    "Node" {
        /// Replica name, such as the host name.
        /// Up to 253 letters, digits, '.', '-' and '_'. Required. Cannot be changed later.
        "name": optional("NAME") => name, common();
        /// Directory for the replica's identity, log and state.
        /// Required. Each replica needs its own.
        "data-dir": path("DIR") => config.data_dir, common();
        /// TOML file with any of the other settings.
        /// A relative path in it starts at the directory of the file.
        "config": path("FILE") => settings_file, common(), never_empty();
    }

    "Network" {
        /// Client API address.
        /// Serves HTTP, HTTPS and etcd's gRPC API.
        "listen": text("HOST:PORT") => listen, common();
        /// Peer address. Defaults to the --listen address with the next port number.
        "peer-listen": optional("HOST:PORT") => peer_listen;
        /// Address that clients and peers connect to, if not --listen.
        /// Needed with a wildcard such as 0.0.0.0, in a container or behind NAT. HOST alone keeps
        /// the listen ports. With PORT, clients connect to PORT and peers to PORT + 1.
        "advertise": optional("HOST[:PORT]") => advertise, common();
        /// Address that peers connect to. Derived from --advertise by default.
        "peer-advertise": optional("HOST:PORT") => peer_advertise;
        /// Additional names and addresses that clients use, such as a load balancer's.
        /// The node accepts them in the `Host` header and, with --secret-file, includes them in the
        /// certificate that it issues.
        "public-hosts": hosts() => options.public_hosts;
        /// Serve the dashboard at /ui, keep its history and send alerts.
        "dashboard": switch() => options.dashboard;
    }

    "Cluster" {
        /// Peer addresses of members to join through.
        /// The node retries until it is accepted. Ignored once the replica is a member.
        "join": addresses() => join, common();
        /// Peer addresses of the first nodes, instead of `init` and --join.
        /// Use the same list on every node, listed or not. With an empty directory, a node joins
        /// the existing cluster. If there is none, it waits for `axon-server create-cluster`.
        /// A single node lists itself.
        "members": addresses() => members, common(), conflicts_with(&["join"]);
        /// Id of the cluster that this node belongs to, as a guard against a wrong list.
        /// The node then never creates a cluster, and neither joins nor opens another one.
        /// `axon status` shows the id. A restore or a recovery gives a cluster a new id.
        "expected-cluster-id": optional("ID") => config.expected_cluster_id, common(), never_empty();
        /// Invitation printed by `axon-server invite`. Pass it in `AXON_JOIN_TOKEN`, which other
        /// users cannot read. A node with an empty directory uses it to get certificates for its
        /// own key, and joins. Ignored once the node has certificates.
        "join-token": optional("TOKEN") => join_token, conflicts_with(&["join", "members", "secret-file"]);
        /// When joining, replace an unreachable member with the same --name and a different peer
        /// address. The old member must never be started again. Not needed if only the data
        /// directory was lost.
        "replace": switch() => config.replace;
        /// Number of voters; in a new cluster by default the number of --members, and at least 3.
        /// Additional nodes are standbys: they serve requests, and take over the vote of a node
        /// that stops or fails. A new number takes effect once all running nodes have it.
        "voters": optional("N") => config.voters;
        /// Failure domain of this node, such as its availability zone.
        /// The cluster spreads its voters across zones.
        "zone": text("NAME") => config.zone;
        /// Become a voter only through `axon member promote`, like a learner in etcd.
        "learner": switch() => learner;
        /// Serve reads and watches and forward writes, but never vote.
        "read-replica": switch() => read_replica, conflicts_with(&["learner", "prefer-follower"]);
        /// Vote, but hand leadership to another voter once that voter has caught up. Useful for a
        /// small or distant machine.
        "prefer-follower": switch() => config.prefer_follower;
        /// Remove a non-voting member once it has been unreachable for this long (at least 5s).
        /// By default, standbys are removed after 10m, and other learners and invited nodes are
        /// never removed. The leader's setting applies.
        "remove-after": optional_duration() => config.remove_after;
        /// Id of the new cluster, 32 hexadecimal digits; random by default.
        "cluster-id": optional("ID") => cluster_id, hidden();
    }

    "Security" {
        /// Cluster secret, which authenticates and encrypts peer traffic.
        /// 16 to 1024 random characters, the same on every member, in a file that other users
        /// cannot read. During a rotation, add the line `accept: OTHER_SECRET`. Required with a
        /// token or users, and if --peer-listen is not a loopback address. Reloaded on change.
        "secret-file": path("FILE") => secret_file, common(), never_empty();
        /// Bearer token that clients must send.
        /// 16 to 1024 printable ASCII characters without spaces, in a file that other users cannot
        /// read. During a rotation, add the line `accept: OTHER_TOKEN`. Required if --listen is not
        /// a loopback address, unless --tls-client-ca is set. Reloaded on change.
        "token-file": path("FILE") => token_file, common(), never_empty();
        /// Token of the launcher that manages this node.
        "launcher-token-file": path("FILE") => launcher_token_file, hidden();
        /// PEM certificate chain for the API; reloaded on change.
        /// By default the cluster's CA issues the certificate: see `axon-server ca`.
        "tls-cert": path("FILE") => tls_cert, never_empty();
        /// PEM private key for --tls-cert.
        "tls-key": path("FILE") => tls_key, never_empty();
        /// CA bundle for client certificates (mTLS).
        /// Every client then needs a certificate, except health probes, invited nodes and
        /// --plaintext-clients. Reloaded on change.
        "tls-client-ca": path("FILE") => tls_client_ca, never_empty();
        /// Whether --tls-client-ca makes certificates `required` or `optional`.
        /// They are required by default. With `optional`, a token or a password is enough.
        "tls-client-auth": dependent_choice("MODE") => options.client_auth;
        /// Certificate revocation lists for --tls-client-ca, in PEM or DER.
        /// Reloaded on change, which closes any connections that use a revoked certificate.
        "tls-client-crl": path("FILE") => tls_client_crl, never_empty();
        /// Minimum TLS version for clients: `1.3` or `1.2`. Peers always use 1.3.
        "tls-version-min": choice("VERSION") => tls_version_min;
        /// Networks whose clients are served without TLS, such as `10.0.0.0/8`.
        /// Their tokens, passwords and data cross the network unencrypted. They still need
        /// credentials, but no certificate.
        "plaintext-clients": networks() => options.plaintext_clients;
        /// Addresses or networks of HTTP proxies that append the client IP to `X-Forwarded-For`.
        /// Sign-in limits, budgets and logs then use the client's address. Do not list a TCP load
        /// balancer: its clients could forge the header.
        "trusted-proxies": networks() => options.trusted_proxies;
        /// Minimum length of a new password, in characters.
        "password-length-min": text("N") => options.password_length_min;
        /// Allow clients on other machines to connect without --token-file.
        "insecure": switch() => options.insecure;
    }

    "Logging" {
        /// Log level or filter.
        /// `error`, `warn`, `info`, `debug`, `trace`, or a filter such as `info,axon_core=debug`.
        /// The log goes to standard error. `openraft`, `h2` and `object_store` log only if the
        /// filter names them.
        "log": text("FILTER") => log, common();
        /// Log format: `text` or `json`.
        "log-format": choice("FORMAT") => log_format;
        /// Log requests that take longer than this, with a timing breakdown for slow writes.
        "slow-request": duration() => config.slow_request;
        /// Log every request.
        "access-log": switch() => options.access_log;
    }

    "Limits" {
        /// Maximum size of a key in a new cluster. Change it later with `axon config set`.
        "key-bytes-max": size() => config.limits.key_bytes_max;
        /// Maximum size of a value in a new cluster. Change it later with `axon config set`.
        "value-bytes-max": size() => config.limits.value_bytes_max;
        /// How long a request may wait for the cluster before it fails with 503 or 504.
        "request-timeout": duration() => config.request_timeout;
        /// Maximum number of client connections. Additional connections get a 503 response.
        /// The default is lowered to fit --client-memory-bytes.
        "connections-max": text("N") => options.connections_max;
        /// Memory budget for client connections, requests, responses and watches.
        /// The default is capped at half of the machine's or the container's memory.
        "client-memory-bytes": size() => options.client_memory_bytes;
    }

    "History" {
        /// Maximum size of the history in a new cluster. Change it later with `axon config set`.
        /// The history is used for watches, undo and reads at older revisions. The oldest revisions
        /// are compacted first.
        "history-bytes": size() => history_bytes;
        /// Maximum age of the history in a new cluster. Change it later with `axon config set`.
        /// With `0s`, only the latest version of each key is kept.
        "history-age": duration() => history_age;
    }

    "Timing" {
        /// Interval between the leader's heartbeats. Must be less than half of
        /// --election-timeout-min.
        "heartbeat-interval": duration() => config.heartbeat_interval;
        /// Lower bound of the randomized election timeout. Three round trips to the most distant
        /// voter are added.
        "election-timeout-min": duration() => config.election_timeout_min;
        /// Upper bound of the randomized election timeout. Five round trips are added.
        "election-timeout-max": duration() => config.election_timeout_max;
        /// The leader transfers leadership if its p99 log sync latency stays above this.
        /// It does so only if another voter's latency is at most half as high.
        "sync-p99-max": duration() => config.sync_p99_max;
    }

    "Storage" {
        /// Maximum size of the Raft log retained for lagging members; less if the state is smaller.
        /// If a lagging member is still responding, the leader retains more, up to the size of the
        /// state. The log is deleted in segments of 32MiB.
        "log-retention-bytes": size() => config.log_retention_bytes;
        /// Memory budget for recent changes and for caches of the state.
        /// The default is a sixteenth of the machine's or the container's memory, between 32MiB and
        /// 256MiB. With millions of keys, the upper bound grows to 416MiB.
        "memory-bytes": optional_size() => config.memory_bytes;
        /// Free disk space below which the replica rejects writes; at most 5% of the disk.
        /// If necessary, the threshold is raised to leave room for a delete, up to 36MiB.
        "disk-low-bytes": size() => config.disk_low_bytes;
    }

    "Archive" {
        /// Back up continuously to `s3://BUCKET/PATH` or a directory.
        /// Use the same value on every node. Credentials, region and endpoint come from the `AWS_`
        /// variables, the profile in `~/.aws`, or the role of the pod, task or instance.
        "archive": location() => archive, common(), never_empty();
        /// Key that encrypts the archive.
        /// 64 hexadecimal digits, the same on every node, in a file that other users cannot read.
        /// Keep a copy elsewhere: nothing can be restored without it.
        "archive-key-file": path("FILE") => archive_key_file, common(), never_empty();
        /// Use an archive without encryption, instead of --archive-key-file.
        "archive-plaintext": switch() => archive_plaintext;
        /// Accept an archive directory on the file system of the data, on the root file system or
        /// on a tmpfs. Without this flag, such a directory is taken for a volume that is not
        /// mounted.
        "archive-local": switch() => config.archive_local;
        /// Interval between log uploads. If all nodes are lost, you can lose the writes made during
        /// this interval plus the time that one upload takes.
        "archive-interval": duration() => config.archive_interval;
        /// Interval between base backups, and between test restores.
        "archive-base-backup-interval": duration() => config.archive_base_backup_interval;
        /// Minimum period that the archive covers.
        /// The cluster keeps the longest value of any node, until you run `axon config set`.
        "archive-retention": duration() => config.archive_retention;
        /// Size of the Raft log retained on disk until it is archived, unless disk space is low.
        "archive-backlog-bytes": size() => config.archive_backlog_bytes;
    }

    "Integrity" {
        /// Number of revisions between comparisons of the members' state hashes; 0 disables them.
        /// The leader's setting applies.
        "compare-revisions": text("N") => config.compare_revisions, hidden();
        /// A smaller state is scrubbed before the node starts, a larger one soon after.
        /// A row counts as at least 1KiB.
        "scrub-bytes-max": size() => config.scrub_bytes_max, hidden();
        /// Interval between scrubs, which read the whole state on disk to detect corruption.
        "scrub-interval": duration() => config.scrub_interval;
        /// Maximum read rate of a background scrub.
        "scrub-bytes-per-second": size() => config.scrub_bytes_per_second, hidden();
    }
}
