//! Random requests.

use super::encoded;
use serde_json::{Value, json};

pub(super) const ROOT: &str = "root";
pub(super) const USERS: [&str; 2] = ["ada", "bob"];
pub(super) const ROLES: [&str; 2] = ["one", "two"];
/// How far before the current revision a request reads.
pub(super) const REVISIONS_BACK_MAX: u64 = 5;

/// What a sequence of requests is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestScope {
    /// A few small keys, with leases and compactions.
    Small,
    /// The same keys, used by users whose permissions change.
    Users,
    /// So many keys below `l/`, with values of so many bytes.
    Large { keys: usize, bytes: usize },
}

/// Draws the requests of one sequence.
pub(super) struct Random {
    /// The state of xorshift.
    state: u64,
    pub(super) scope: RequestScope,
}

impl Random {
    pub(super) fn new(seed: u64) -> Self {
        let scope = match seed % 500 {
            // More than one batch of a range delete, and than one pass of a sort.
            499 => RequestScope::Large { keys: 30_000, bytes: 10 },
            number if number % 50 == 7 => RequestScope::Large { keys: 10, bytes: 300_000 },
            number if number % 50 == 9 => RequestScope::Large { keys: 2_500, bytes: 500 },
            number if number % 4 == 0 => RequestScope::Users,
            _ => RequestScope::Small,
        };
        Self { state: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1, scope }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        self.state % limit
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }

    fn key(&mut self) -> String {
        if let RequestScope::Large { .. } = self.scope {
            // Differs: a key that ends with the id of its lease, such as `l/1`, is a lock key.
            return encoded(self.pick(&["l/", "l/", "l/0", "l/10", "l/17", "l/5", "l/8"]));
        }
        encoded(self.pick(&["a", "b", "ba", "b\0", "c", "d"]))
    }

    /// The end of a range; mostly none.
    fn end(&mut self) -> String {
        if let RequestScope::Large { .. } = self.scope {
            return encoded(self.pick(&["", "\0", "l0", "l/2", "l/9"]));
        }
        // Differs: an empty range needs no permission.
        if self.scope == RequestScope::Users {
            return encoded(self.pick(&["", "", "", "\0", "da", "e"]));
        }
        encoded(self.pick(&["", "", "", "\0", "b", "c", "e"]))
    }

    fn value(&mut self) -> String {
        if let RequestScope::Large { .. } = self.scope {
            return encoded(self.below(u64::MAX).to_string());
        }
        encoded(self.pick(&["", "x", "y", "long"]))
    }

    /// 0, or a revision close to `now`.
    fn revision(&mut self, now: u64) -> u64 {
        if self.one_in(2) {
            0
        } else {
            (now + 2).saturating_sub(self.below(REVISIONS_BACK_MAX + 3)).max(1)
        }
    }

    fn range(&mut self, now: Option<u64>) -> Value {
        let mut request = json!({
            "key": self.key(), "range_end": self.end(), "limit": self.pick(&[0, 0, 1, 2]),
            "sort_order": self.below(3), "sort_target": self.below(5),
            "keys_only": self.one_in(4), "count_only": self.one_in(6),
        });
        // Undefined: the order of more than 12 key-values that are equal in what they are sorted by.
        if matches!(self.scope, RequestScope::Large { keys: 13.., .. }) {
            request["sort_target"] = self.pick(&["KEY", "VALUE"]).into();
        }
        if let Some(now) = now {
            request["revision"] = self.revision(now).into();
            let limit = self.pick(&["min_mod_revision", "max_create_revision", "max_mod_revision"]);
            request[limit] = self.revision(now).into();
        }
        request
    }

    fn lease(&mut self) -> i64 {
        self.pick(&[1, 2, -3])
    }

    fn put(&mut self) -> Value {
        let mut request = json!({"key": self.key(), "prev_kv": self.one_in(2)});
        match self.below(8) {
            0 => request["ignore_value"] = true.into(),
            1 => request["ignore_lease"] = true.into(),
            // Differs: who may use a lease.
            2 | 3 if self.scope != RequestScope::Users => request["lease"] = self.lease().into(),
            _ => {}
        }
        if request.get("ignore_value").is_none() || self.one_in(8) {
            request["value"] = self.value().into();
        }
        request
    }

    fn delete(&mut self) -> Value {
        json!({"key": self.key(), "range_end": self.end(), "prev_kv": self.one_in(2)})
    }

    fn compare(&mut self, now: u64) -> Value {
        let mut compare =
            json!({"key": self.key(), "result": self.below(4), "range_end": self.end()});
        let number = self.pick(&[0, 0, 1, 2, now.saturating_sub(1), now]);
        let (target, name) = self.pick(&[
            ("VERSION", "version"),
            ("CREATE", "create_revision"),
            ("MOD", "mod_revision"),
            ("LEASE", "lease"),
            ("VALUE", "value"),
        ]);
        compare["target"] = target.into();
        compare[name] = if name == "value" { self.value().into() } else { number.into() };
        compare
    }

    fn txn(&mut self, now: u64, depth: u64) -> Value {
        let compares: Vec<_> = (0..self.below(3)).map(|_| self.compare(now)).collect();
        let mut branch = || -> Vec<Value> {
            let mut ops: Vec<_> = (0..self.below(4))
                .map(|_| match self.below(4) {
                    0 => json!({"request_range": self.range(None)}),
                    1 => {
                        let mut delete = self.delete();
                        // Differs: with such an end, etcd does not notice that a key is stored, too.
                        if delete["range_end"] == encoded("\0") {
                            delete["range_end"] = "".into();
                        }
                        json!({"request_delete_range": delete})
                    }
                    _ => {
                        let mut put = self.put();
                        // Differs: in a transaction, etcd returns the previous value to a user who may not read it.
                        if self.scope == RequestScope::Users {
                            put["prev_kv"] = false.into();
                        }
                        json!({"request_put": put})
                    }
                })
                .collect();
            // Differs: etcd misses a key that one nested transaction stores and another one removes.
            if depth > 0 && self.one_in(3) {
                ops.push(json!({"request_txn": self.txn(now, depth - 1)}));
            }
            ops
        };
        let (success, failure) = (branch(), branch());
        json!({"compare": compares, "success": success, "failure": failure})
    }

    /// Returns a change of permissions, or a read of them.
    fn administer(&mut self) -> (&'static str, Value) {
        let (user, role) = (self.pick(&USERS), self.pick(&ROLES));
        // Differs: of two ranges with the same start, etcd adds a new grant instead of replacing the old one.
        let (key, range_end) =
            self.pick(&[("0", "c"), ("a", ""), ("b", "c"), ("ba", "\0"), ("c", "e")]);
        let (key, range_end) = (encoded(key), encoded(range_end));
        match self.below(12) {
            0..5 => {
                let perm = json!({"permType": self.pick(&[0, 1, 2, 2]), "key": key, "range_end": range_end});
                ("auth/role/grant", json!({"name": role, "perm": perm}))
            }
            5 | 6 => {
                ("auth/role/revoke", json!({"role": role, "key": key, "range_end": range_end}))
            }
            7 | 8 => ("auth/user/grant", json!({"user": user, "role": role})),
            9 => ("auth/user/revoke", json!({"name": user, "role": role})),
            10 => ("auth/user/get", json!({"name": user})),
            _ => ("auth/role/get", json!({"role": role})),
        }
    }

    /// Returns who sends a request, its method, and its message. `now` is the revision of the store.
    pub(super) fn request(&mut self, now: u64) -> (&'static str, &'static str, Value) {
        let has_users = self.scope == RequestScope::Users;
        if has_users && self.one_in(4) {
            let (method, request) = self.administer();
            return (if self.one_in(8) { USERS[0] } else { ROOT }, method, request);
        }
        let (lease, kind) = (self.lease(), self.below(30));
        let (method, request) = match kind {
            0 => ("kv/compaction", json!({"revision": self.revision(now), "physical": true})),
            1 | 2 => ("lease/grant", json!({"ID": lease, "TTL": 10_000})),
            3 => ("lease/revoke", json!({"ID": lease})),
            4 => ("lease/timetolive", json!({"ID": lease, "keys": true})),
            5..10 => ("kv/range", self.range(Some(now))),
            10..13 => ("kv/deleterange", self.delete()),
            13..20 => ("kv/put", self.put()),
            // Differs: etcd does not check permissions in nested transactions.
            _ => ("kv/txn", self.txn(now, if has_users { 0 } else { 2 })),
        };
        // Differs: who may compact, and use a lease.
        (if has_users && kind > 4 { self.pick(&USERS) } else { ROOT }, method, request)
    }

    /// Returns a watch that starts close to `from`.
    pub(super) fn watch(&mut self, from: u64) -> Value {
        let start = (from + 1).saturating_sub(self.below(3)).max(1);
        // etcd takes minutes to find so many previous values. The response to their delete has them, too.
        let prev_kv = !matches!(self.scope, RequestScope::Large { keys: 10_000.., .. });
        json!({"key": encoded("\0"), "range_end": encoded("\0"), "start_revision": start, "prev_kv": prev_kv})
    }
}
