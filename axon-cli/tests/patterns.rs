//! Keys, prefixes and patterns as people type them.

use crate::shell::Shell;
use axon_core::Op;
use axon_testkit::server::Server;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

/// Runs each line with its exit code and a part of what it prints. Reports all that fail.
pub async fn run_script(script: &[(&str, i32, &str)]) {
    let server = Server::start().await;
    let shell = Shell::new(server.address);

    let mut failures = Vec::new();
    for (line, code, part) in script {
        let (found, printed) = shell.start(line).end().await;
        if found != *code || !printed.contains(part) {
            failures
                .push(format!("{line}\nexpected {code} and {part:?}, found {found}: {printed}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_or_a_permission_means_what_it_looks_like() {
    let again = r#"axon role ls > old; axon role set r --allow "$(sed -n 's/^r  *//p' old)"
        axon role ls | cmp - old"#;
    run_script(&[
        ("axon role add r --write 'shop/*' && axon role ls --json", 0, r#""prefix":"shop/""#),
        ("axon role set r --read app/,db/", 2, r"\x2c"),
        ("axon role set r --read 'shop/*/price'", 2, "*"),
        ("axon role set r --allow ,", 2, "empty"),
        ("axon role set r --read '*'", 2, "--allow 'read *'"),
        ("axon role set r --allow read --allow 'write shop/'", 2, "read *"),
        ("axon role set r --read a..m", 2, "range"),
        ("axon role set r --read-key 'shop/*'", 2, "*"),
        ("axon role set r --allow 'read, write shop/'", 2, "read *"),
        ("axon role set r --allow read,write,monitor", 0, "read *, write *, monitor"),
        (r"axon role set r --allow 'read a..m, write =\xff' --read 'x\x2a'", 0, r"read x\x2a*"),
        (again, 0, "read a..m"),
        ("axon quota set 'shop/*' --keys 1; axon put shop/a 1; axon put shop/b 2", 4, "quota"),
        ("axon quota set 'shop/ ' --keys 1", 2, "space"),
        ("axon quota set '*' --keys 1", 2, "--all"),
        (r"axon quota set 'odd\x2a' --keys 1; axon quota ls | grep -o '[^ ]*odd.*' >p", 0, ""),
        (r#"eval "axon quota rm $(cat p)"; axon quota ls | grep -c odd"#, 1, "0"),
        ("timeout 5 axon watch --prefix 'shop/*'", 2, "--match"),
        ("timeout 5 axon watch --prefix 'shop/ '", 2, "space"),
        ("axon put w/ v; timeout 9 axon watch w/ --initial -- false", 1, "pass --prefix"),
        ("axon ls 'shop/*'", 3, "--match"),
        ("axon diff --prefix 'shop/*' --from 1", 3, "no keys begin"),
        ("axon history shop/a --since 1799000000", 2, "future revision"),
        ("timeout 5 axon watch shop/a --from 1799000000", 2, "2027-01-03T18:13:20"),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_is_a_destination_as_in_a_shell() {
    run_script(&[
        ("for key in a b c color; do axon put app/$key $key; done", 0, ""),
        ("axon mv app/a old/ && axon cp app/b old/ && axon ls old/", 0, "old/a\nold/b\n"),
        ("axon mv app/c app/", 2, "the same"),
        ("axon mv app/c old", 2, "old/"),
        ("axon mv app/c .", 2, "-T"),
        ("axon mv app/c ../old/", 2, "-T"),
        ("axon mv --prefix app/ ./ -y", 2, "-T"),
        ("axon mv app/c 'old/*'", 2, "-T"),
        ("axon cp --prefix '' copy --all --at now -y", 2, "copy/"),
        ("axon mv --prefix app/ new -y", 2, "new/"),
        ("axon cp --prefix app new/ -y", 2, "app/"),
        ("axon cp --prefix app/ new- -y -T && axon get new-color", 0, "color"),
        ("axon cp app/c old/ -T && axon cp old/ old/ --at now && axon get old/", 0, "c"),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pattern_selects_keys() {
    let watch = "timeout 9 axon watch --match 'shop/*/price' --from 1 -- \
                 sh -c 'echo $AXON_WATCH_KEY; test $AXON_WATCH_EVENT = put' | xargs";
    run_script(&[
        ("for key in a/name a/price b/c/price é/price; do axon put shop/$key 1; done", 0, ""),
        (
            r#"test "$(axon ls --match 'shop/*/price' | xargs)" = 'shop/a/price shop/é/price'"#,
            0,
            "",
        ),
        ("axon ls --match '**/price' | wc -l", 0, "3"),
        ("axon ls --match 'shop/a/{name,size}' --json", 0, "shop/a/name"),
        ("axon ls --match 'shop/*'", 3, "no keys match"),
        ("axon ls --match 'shop/[a'", 2, "unclosed"),
        ("axon rm --match 'shop/*/price'", 2, "delete 2 keys"),
        ("axon rm --match '**' -y", 2, "--all"),
        ("axon rm --match 'shop/*/price' -y && axon ls -r", 0, "\nshop/a/name\nshop/b/c/price\n"),
        (watch, 1, "shop/a/price shop/é/price shop/a/price\n"),
        ("axon lock job -- axon rm --match 'job/*' -y", 3, "no keys match"),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shell_reads_a_printed_key_as_that_key() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);

    // An argument cannot have a NUL byte.
    let text = "ax64 \\'\"$`*?[]{},;&|<>()!#~=\n\té\u{a0}\u{200b}";
    let mut parts: Vec<Vec<u8>> = text.chars().map(|part| part.to_string().into()).collect();
    parts.extend([br"\x64".into(), [0xff].into()]);
    let mut random = StdRng::seed_from_u64(138);
    let mut key = || {
        let length = random.random_range(1..5);
        parts.sample(&mut random, length).flatten().copied().collect::<Vec<u8>>()
    };
    let keys: BTreeSet<_> = std::iter::repeat_with(&mut key).take(500).collect();
    server
        .cluster
        .store()
        .txn()
        .then(keys.iter().map(|key| Op::put(key, "")))
        .commit()
        .await
        .unwrap();

    let line = r#"axon diff '' --prefix --from 1 | sed 's/ (created at revision 2)$//' |
        while IFS= read -r word; do (eval "printf '%s\0' $word"); done > keys"#;
    shell.start(line).end().await;
    let printed = std::fs::read(shell.directory.path().join("keys")).unwrap();
    let read: BTreeSet<_> = printed.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect();
    let lost: Vec<_> = keys.difference(&read).map(|key| key.escape_ascii().to_string()).collect();
    assert!(lost.is_empty(), "{lost:?}");
}
