//! Tests the commands that write a directory or a file, as processes, on the kinds of paths that an operator may
//! prepare: symlinks, relative paths, existing directories and mount points.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
};

use support::{
    process::{Process, Program, kontiki},
    server::{Member, READY},
    wait::block_on,
};
use tempfile::TempDir;

use super::server::{saved, text, utl};

/// One arrangement of paths to test, as [shell script that prepares the working directory, data directory, WAL
/// directory or empty, path of a backup file].
type Layout = [&'static str; 4];

const ANY_USER: [Layout; 5] = [
    ["mkdir -p data/lost+found w/lost+found wal.tmp; ln -s w wal", "data/", "wal/.", "data/file"],
    ["mkdir -p far/d far/w; ln -s far/d data; ln -s far/w wal; ln -s far/f file", "data/.", "wal/", "file"],
    ["mkdir data m w; ln -s ../m data/member; ln -s ../w m/wal", "data", "", "data/member/file"],
    ["", "..", ".", "../file"],
    ["", "new/.", "./new/", "file"],
];

/// The layouts that root must prepare. The commands run as [`USER`], who owns the directories that the shell functions
/// `disk` and `own` create.
const ROOT: [Layout; 5] = [
    ["disk data wal; chmod 711 .", "data", "wal", "data/file"],
    ["disk data data/member data/member/snap data/member/wal", "data", "", "data/member/file"],
    ["own data data/member; disk data/member/wal", "data", "data/member/wal/", "data/file"],
    [
        "disk m w; own data w/new; ln -s ../m data/member; ln -s ../w/new m/wal; ln -s w/f file",
        "data",
        "",
        "file",
    ],
    ["chmod 733 .; chmod 700 ..", "data", "wal", "file"],
];

/// A shell command that truncates the preallocated zeros of the WAL segments under its arguments, so that the commands
/// need not read 64 MB per segment.
const SHORTEN: &str = "find \"$@\" -name '*.wal' -type f -exec truncate -s 64K {} +";

const RESTORE: &str = "utl snapshot restore BACKUP --data-dir DATA --wal-dir WAL";

const USER: &str = "4321";

/// Shell functions for the layouts' scripts. `own` creates directories that `USER` owns, and `disk` mounts a file
/// system with a `lost+found`, like a fresh ext4 volume.
const FUNCTIONS: &str = r#"
    own() { mkdir -p "$@"; chown "$USER" "$@"; }
    disk() { for at; do mkdir "$at"; mount -t tmpfs none "$at"; own "$at"; mkdir -m 700 "$at/lost+found"; done; }
"#;

/// The command prefix that runs a command as [`USER`].
const AS_USER: [&str; 6] = ["setpriv", "--reuid", USER, "--regid", USER, "--clear-groups"];

/// The input files of the tested commands: the Kontiki binary, a backup, and a data directory restored from that
/// backup.
struct Inputs {
    dir: TempDir,
    as_root: bool,
    /// The output of `utl hashkv` for the backup.
    hash: String,
}

impl Inputs {
    fn new(as_root: bool) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let inputs = Self { dir, as_root, hash: utl(&["hashkv", text(&saved())]) };
        fs::copy(saved(), inputs.path("backup")).expect("a copy");
        utl(&["snapshot", "restore", text(&saved()), "--data-dir", &inputs.path("source")]);
        Program::new("sh").args(["-c", SHORTEN, "sh", &inputs.path("source")]).succeed_blocking();
        if as_root {
            fs::write(inputs.path("kontiki"), "").expect("a mount point");
            Program::new("chown").args(["-R", USER]).arg(inputs.dir.path()).succeed_blocking();
        }
        inputs
    }

    fn path(&self, name: &str) -> String {
        text(&self.dir.path().join(name)).into()
    }
}

/// A temporary working directory that is prepared with one `Layout`. The tests that need root also give it its own
/// mount namespace.
struct Sandbox<'i> {
    inputs: &'i Inputs,
    layout: Layout,
    /// The command prefix that runs a command in the working directory, and in its mount namespace if it has one.
    enter: Vec<String>,
    _mount_namespace: Option<Process>,
    _dir: TempDir,
}

impl<'i> Sandbox<'i> {
    fn new(inputs: &'i Inputs, layout: Layout) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let work = dir.path().join("work");
        fs::create_dir(&work).expect("a directory");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).expect("it is there");
        let namespace = inputs.as_root.then(|| {
            let holder =
                Program::new("unshare").args(["--mount", "sh", "-c", "echo ready >&2; exec sleep 600"]);
            let holder = holder.current_dir(&work).spawn();
            block_on(holder.logged("ready"));
            holder
        });
        let enter = match &namespace {
            Some(holder) => {
                format!("nsenter --mount --wd --target={}", holder.pid()).split(' ').map(Into::into).collect()
            }
            None => vec!["env".into(), format!("--chdir={}", work.display())],
        };
        let sandbox = Self { inputs, layout, enter, _mount_namespace: namespace, _dir: dir };
        if inputs.as_root {
            // `USER` may lack permission to reach the build directory.
            let mount = Program::new("mount").prefix(&sandbox.enter).arg("--bind").arg(kontiki());
            mount.arg(inputs.path("kontiki")).succeed_blocking();
        }
        sandbox.shell(&format!("{FUNCTIONS}{}", layout[0]));
        sandbox
    }

    fn shell(&self, script: &str) -> String {
        Program::new("sh")
            .prefix(&self.enter)
            .env("USER", USER)
            .args(["-ec", script, "sh", ".."])
            .succeed_blocking()
    }

    /// Returns the command prefix that runs Kontiki in the working directory, as `USER` if root prepared it.
    fn kontiki(&self) -> Vec<PathBuf> {
        let mut words: Vec<PathBuf> = self.enter.iter().map(Into::into).collect();
        if self.inputs.as_root {
            words.extend(AS_USER.map(PathBuf::from));
        }
        words.push(if self.inputs.as_root { self.inputs.path("kontiki").into() } else { kontiki() });
        words
    }

    /// Runs Kontiki with the arguments in `line`, after replacing `DATA`, `WAL` and `FILE` by the layout's paths, and
    /// `BACKUP` and `SOURCE` by the inputs. On failure, the error has the last line of output.
    fn run(&self, line: &str) -> Result<String, String> {
        let [_, data, wal, file] = self.layout;
        let mut words = line.split(' ').map(|word| match word {
            "DATA" => data.into(),
            "WAL" => wal.into(),
            "FILE" => file.into(),
            "BACKUP" | "SOURCE" => self.inputs.path(&word.to_lowercase()),
            word => word.to_owned(),
        });
        let program = Program::new(words.next().expect("a command")).prefix(self.kontiki()).args(words);
        program.run_blocking().result().map_err(|log| last_line(line, &log))
    }

    /// Returns a member that runs in the working directory, with the layout's data and WAL directories. `first` is the
    /// first argument after `kontiki`.
    fn member(&self, first: &str) -> Member {
        let [_, data, wal, _] = self.layout;
        Member::new().prefix(self.kontiki()).binary(first).data_dir(data).flags(["--wal-dir", wal])
    }

    /// Returns the output of `utl hashkv` for the layout's data directory.
    fn hash(&self) -> Result<String, String> {
        self.shell(SHORTEN);
        self.run("utl hashkv DATA --wal-dir WAL")
    }

    /// Lists each file and directory in and around the working directory, with its type, device and inode.
    fn entries(&self) -> Vec<String> {
        self.shell("find .. -printf '%p %y %D %i\\n'").lines().map(Into::into).collect()
    }
}

fn last_line(command: &str, log: &str) -> String {
    format!("{command}: {}", log.lines().last().unwrap_or_default())
}

fn serve(sandbox: &Sandbox<'_>) -> Result<(), String> {
    let server = sandbox.member("--peer-auto-tls").peer_scheme("https").spawn();
    block_on(server.try_logged(&[READY])).map_err(|log| last_line("the server", &log))?;
    server.ctl().line("put key value").succeed_blocking();
    sandbox.run(&format!("ctl --endpoints {} --dial-timeout 30s snapshot save FILE", server.url()))?;
    block_on(server.stop());
    sandbox.shell(SHORTEN);
    sandbox.run("utl defrag --data-dir DATA --wal-dir WAL")?;
    assert_eq!(sandbox.hash()?, sandbox.run("utl hashkv FILE")?);
    Ok(())
}

fn restore(sandbox: &Sandbox<'_>) -> Result<(), String> {
    sandbox.run(RESTORE)?;
    assert_eq!(sandbox.hash()?, sandbox.inputs.hash);
    assert!(sandbox.run(RESTORE).is_err_and(|error| error.contains("not empty")));
    sandbox.run("utl salvage --data-dir DATA --wal-dir WAL --output FILE")?;
    assert_eq!(sandbox.run("utl hashkv FILE")?, sandbox.inputs.hash);
    Ok(())
}

fn back_up_and_move_aside(sandbox: &Sandbox<'_>) -> Result<(), String> {
    sandbox.run("utl backup --data-dir SOURCE --backup-dir DATA --backup-wal-dir WAL")?;
    sandbox.shell(SHORTEN);
    let data = sandbox.layout[1];
    sandbox.shell(&format!("touch {data}/member/kontiki-removed"));
    let server = sandbox.member("managed").flag("--initial-cluster-state=existing").spawn();
    block_on(server.try_logged(&["was moved aside"])).map_err(|log| last_line("managed", &log))?;
    assert_eq!(sandbox.run(&format!("utl hashkv {data}/removed-1"))?, sandbox.inputs.hash);
    assert!(sandbox.run("utl log DATA --wal-dir WAL").is_err(), "the WAL has stayed");
    Ok(())
}

fn export_and_import(sandbox: &Sandbox<'_>) -> Result<(), String> {
    sandbox.run("utl export --data-dir SOURCE --output-dir DATA")?;
    let [_, data, wal, _] = sandbox.layout;
    if !wal.is_empty() {
        sandbox.shell(&format!(
            "[ {wal} -ef {data}/member/wal ] && exit; mkdir -p $(realpath -m {wal}); mv {data}/member/wal/*.wal {wal}
             chown --reference={data}/member/snap/db {wal}"
        ));
    }
    sandbox.run("utl import --data-dir DATA --wal-dir WAL")?;
    assert_eq!(sandbox.run(&format!("utl hashkv {data}/etcd.old"))?, sandbox.inputs.hash);
    assert_eq!(sandbox.hash()?, sandbox.inputs.hash);
    Ok(())
}

/// Runs each group of commands on each layout. Asserts that they succeed, keep every prepared file and directory, and
/// leave no temporary `.part` entry.
fn check(layouts: &[Layout], inputs: &Inputs) {
    let mut failures = Vec::new();
    for layout in layouts {
        for commands in [serve, restore, back_up_and_move_aside, export_and_import] {
            let sandbox = Sandbox::new(inputs, *layout);
            let before = sandbox.entries();
            let mut problems = Vec::from_iter(commands(&sandbox).err());
            let after = sandbox.entries();
            problems.extend(
                before.iter().filter(|entry| !after.contains(entry)).map(|entry| format!("lost {entry}")),
            );
            problems.extend(
                after.iter().filter(|entry| entry.contains(".part ")).map(|entry| format!("left {entry}")),
            );
            failures.extend(problems.iter().map(|problem| format!("{layout:?}: {problem}")));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn commands_accept_symlinks_relative_paths_and_existing_directories() {
    check(&ANY_USER, &Inputs::new(false));
}

#[test]
#[ignore = "needs root"]
fn commands_accept_mount_points_and_inaccessible_parent_directories() {
    check(&ROOT, &Inputs::new(true));
}

#[test]
fn restore_to_an_unusable_path_fails_and_changes_nothing() {
    let inputs = Inputs::new(false);
    for (layout, expected) in [
        (["ln -s data data", "data", "", ""], "too many levels of symbolic links"),
        (["touch data", "data", "", ""], "data-dir \"data\" not empty"),
        (["mkdir data; touch data/file", "data/new/..", "", ""], "not empty"),
        (["mkdir d; ln -s d data; touch wal", "data", "wal", ""], "wal-dir \"wal\" exists"),
    ] {
        let sandbox = Sandbox::new(&inputs, layout);
        let before = sandbox.entries();
        let error = sandbox.run(RESTORE).unwrap_err();
        assert!(error.to_lowercase().contains(expected), "{layout:?}: {error}");
        assert_eq!(sandbox.entries(), before, "{layout:?}");
    }
}

#[test]
fn a_dangling_link_is_refused_and_its_target_not_created() {
    let inputs = Inputs::new(false);
    for layout in [
        ["ln -s gone data", "data/", "", "file"],
        ["ln -s gone next; ln -s next above", "above/data", "", "file"],
        ["ln -s gone wal", "data", "wal/.", "file"],
        ["mkdir data; ln -s gone data/member", "data", "", "file"],
        ["mkdir -p data/member; ln -s gone data/member/wal", "data", "", "file"],
        ["mkdir -p data/member; ln -s gone data/member/snap", "data", "", "file"],
        ["mkdir -p data/member; ln -s gone data/member/kontiki", "data", "", "file"],
    ] {
        let sandbox = Sandbox::new(&inputs, layout);
        let before = sandbox.entries();
        let lines = [RESTORE, "utl verify DATA --wal-dir WAL", "utl import --data-dir DATA --wal-dir WAL"];
        let errors = lines.map(|line| sandbox.run(line).unwrap_err());
        for error in errors.into_iter().chain([serve(&sandbox).unwrap_err()]) {
            assert!(error.contains("gone, which does not exist: mount its disk"), "{layout:?}: {error}");
        }
        assert_eq!(sandbox.entries(), before, "{layout:?}");
    }
}

#[test]
fn utl_log_detects_a_truncated_wal_in_a_separate_directory() {
    let inputs = Inputs::new(false);
    let sandbox = Sandbox::new(&inputs, ["", "data", "wal", "file"]);
    serve(&sandbox).unwrap();
    assert!(sandbox.run("utl log DATA --wal-dir WAL").unwrap().contains("put \"key\""));
    assert!(sandbox.run("utl log DATA").unwrap_err().contains("use --wal-dir"));
    sandbox.shell("truncate -s 128 wal/*.wal");
    assert!(sandbox.run("utl log DATA --wal-dir WAL").unwrap_err().contains("is truncated"));
}
