//! An operator restores a prefix and a whole cluster from a directory.

use crate::shell::Shell;
use axon_testkit::ARCHIVE_KEY;
use axon_testkit::harness::cluster::{Cluster, Setup, write_private, write_secret};
use axon_testkit::harness::running::server;

const WAIT: &str = "axon backup status --wait 1m";

/// Starts a cluster, and a shell with its `archive`, its `key` and an `other` key. All revisions are archived.
async fn start(root: &std::path::Path) -> (Cluster, Shell) {
    let path = |name| root.join(name).display().to_string();
    write_secret(&root.join("secret")).unwrap();
    write_private(&root.join("key"), ARCHIVE_KEY).unwrap();
    write_private(&root.join("other"), &ARCHIVE_KEY.replace('5', "6")).unwrap();
    let setup = Setup::with_args(&[
        &format!("--secret-file={}", path("secret")),
        &format!("--archive={}", path("archive")),
        &format!("--archive-key-file={}", path("key")),
        "--archive-local",
        "--archive-interval=200ms",
        "--history-age=0s",
    ]);
    let cluster = Cluster::start(&server(), root, &setup).await.unwrap();
    let shell = Shell::new(cluster.nodes[0].address());
    let links = format!("ln -s {} . && {WAIT}", path("{archive,key,other}"));
    shell.expect(&links, 0, "revisions 1 to 1").await;
    (cluster, shell)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_archive_whose_volume_is_not_mounted_fails_the_checks() {
    let root = tempfile::tempdir().unwrap();
    let archive = format!("--archive={}/archive", root.path().display());
    let setup = Setup::with_args(&[&archive, "--archive-plaintext"]);
    let cluster = Cluster::start(&server(), root.path(), &setup).await.unwrap();

    let shell = Shell::new(cluster.nodes[0].address());
    shell.expect("axon backup status --wait 2s", 1, "mount its volume").await;
    shell.expect("axon doctor", 1, "mount its volume").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "expensive"]
async fn a_prefix_comes_back_without_touching_leases_or_newer_changes() {
    let root = tempfile::tempdir().unwrap();
    let (_cluster, shell) = start(root.path()).await;
    let restore = "axon backup restore --prefix app/ --at 5 --archive-key-file key";
    let steps: &[(&str, _, _)] = &[
        (
            "axon put app/a 1; axon put app/b 2; axon put app/c 3; axon put app/old x --lease $(axon lease grant 1h)",
            0,
            "",
        ),
        (
            "axon rm app/a app/old; axon put app/b 20; axon put app/d 4; axon put app/new x --lease $(axon lease grant 1h)",
            0,
            "",
        ),
        (WAIT, 0, "revisions 1 to 9"),
        (
            &format!("{restore} --dry-run"),
            0,
            "create app/a\n+ 1\nchange app/b\n- 20\n+ 2\ndelete app/d\n- 4\nskipped 2",
        ),
        (restore, 2, "pass --yes"),
        (&restore.replace("file key", "file other"), 1, "wrong key"),
        (&restore.replace('5', "1h"), 1, "does not cover"),
        (&restore.replace("app/", "''"), 2, "--all"),
        (&format!("{} --to app/", restore.replace("app/", "typo/")), 0, "nothing to restore"),
    ];
    for (line, code, part) in steps {
        shell.expect(line, *code, part).await;
    }
    let mut asking = shell.start_in_terminal(restore);
    asking.until_printed("[y/N]").await;
    shell.expect("axon put app/b 30", 0, "").await;
    asking.press("y\n");
    assert_eq!(asking.end().await.0, 4);
    let steps: &[(&str, _)] = &[
        ("axon get app/b", "30"),
        (&format!("{restore} --yes"), "restored 3 keys"),
        (&format!("{restore} --yes"), "nothing to restore"),
        (&format!("{restore} --yes --to copy/"), "restored 3 keys"),
        ("axon ls -r | xargs", "app/a app/b app/c app/new copy/a copy/b copy/c\n"),
        ("axon doctor || true", "restorable  "),
        (
            "axon member invite 2>&- | grep '^AXON_JOIN_TOKEN=' | grep -v join-token",
            "key-file FILE",
        ),
        ("axon config set archive-retention 3d --yes", "archive-retention is now 3days"),
    ];
    for (line, part) in steps {
        shell.expect(line, 0, part).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "expensive"]
async fn a_full_restore_asks_about_users_and_changes_nothing_on_an_error() {
    let root = tempfile::tempdir().unwrap();
    let (cluster, shell) = start(root.path()).await;
    let users = format!(
        "set -e; echo correct horse battery > password; axon role add admins --allow read,write,operator,admin
         axon user add ada --roles admins --password-file password; axon login --user ada --password-file password
         axon user add bob; axon put k 2; axon user rm bob -y; axon put k 3; axon put k 4; {WAIT}
         axon backup save sealed --archive-key-file key"
    );
    shell.expect(&users, 0, "").await;
    shell.expect("axon backup save ./key --archive-key-file key", 2, "its own key").await;
    drop(cluster);
    let restore = |flags: &str| {
        let flags = flags.replace("ARCHIVE", "--archive archive --archive-key-file key");
        let no_aws = "env -i PATH=\"$PATH\" HOME=. AWS_METADATA_ENDPOINT=http://127.0.0.1:1";
        format!("{no_aws} axon-server restore --name n --data-dir new {flags}")
    };
    let cases = [
        ("ARCHIVE", 2, "--at is missing"),
        ("ARCHIVE --at soon", 2, "expected latest"),
        ("--archive archive --at 2", 2, "--archive-key-file"),
        ("--archive gs://b --archive-plaintext --at 2", 2, "expected s3://"),
        ("--archive s3://b --archive-plaintext --at 2", 1, "no credentials"),
        ("--archive typo --archive-plaintext --at 2", 1, "no archive at"),
        ("--archive archive --archive-key-file other --at 2", 1, "wrong key"),
        ("ARCHIVE --at 5", 1, "does not cover"),
        ("ARCHIVE --at 2", 1, "user bob was removed; pass --users"),
        ("ARCHIVE --at 2 --users then", 0, "users: ada, bob\n"),
        ("ARCHIVE --at 2 --users latest", 0, "users: ada\n"),
        ("ARCHIVE --at 3", 0, "restored: revision 3 at 20"),
        ("ARCHIVE --at latest", 0, "restored: revision 4 at 20"),
        ("--from sealed", 1, "is encrypted"),
        ("--from sealed --archive-key-file key", 1, "--users then"),
        ("--from sealed --archive-key-file key --users latest", 2, "needs an archive"),
        ("--from sealed --archive-key-file key --users then", 0, "restored: revision 4 at 20"),
    ];
    for (flags, code, part) in cases {
        shell.expect(&restore(flags), code, part).await;
        if code == 0 {
            shell.expect(&restore(flags), 1, "already contains a replica").await;
            // It verifies every row.
            shell
                .expect("axon-server recover --data-dir new && rm -r new", 0, "best survivor")
                .await;
        }
        assert!(!shell.directory.path().join("new").exists(), "{flags}");
    }
}
