//! Tests that the scrubber detects corruption on the block device while the page cache still holds the correct bytes,
//! and tests the device reads that this relies on.

use std::{fs, path::Path};

use kontiki::storage::{Disk as _, DiskFile as _, OpenMode, OsDisk};
use support::{process::Program, server::Member};

use super::{checked, files, flip};

#[test]
fn read_device_at_handles_unaligned_ranges_and_leaves_the_file_writable() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut file = OsDisk.open(&dir.path().join("file"), OpenMode::Create).expect("a file");
    let mut bytes = Vec::new();
    for (offset, len) in
        [(0, 0), (0, 9_000), (1, 4_096), (4_095, 2), (4_096, 8_192), (9_999, 99_999), (99_999, 1)]
    {
        let more: Vec<u8> = (0..=250).cycle().take(3_001).collect();
        file.write_at(bytes.len() as u64, &more).expect("an unaligned write");
        bytes.extend(more);
        let mut read = vec![0; len];
        let count = file.read_device_at(offset as u64, &mut read).expect("a read");
        assert!(read[..count].iter().eq(bytes.iter().skip(offset).take(len)), "{len} bytes at {offset}");
    }
}

#[tokio::test]
#[ignore = "needs root, a loop device and e2fsprogs"]
async fn scrubber_finds_device_corruption_in_each_kind_of_file() {
    const MOUNT: &str =
        "truncate -s 400M image; mkfs.ext4 -q image; mkdir disk; mount -o loop image disk; exec \"$@\"";
    for (kind, offset) in [(".wal", 300), (".sst", 10), ("MANIFEST", 10), ("CURRENT", 10)] {
        let member = Member::new().line("--corrupt-check-time=200ms --snapshot-count=5 --auto-repair=false");
        let dir = member.dir().to_owned();
        let member = member.data_dir(dir.join("disk")).current_dir(&dir);
        let server = member.prefix(["unshare", "--mount", "sh", "-ec", MOUNT, "sh"]).start().await;
        for _ in 0..6 {
            server.ctl().line("put k v").succeed().await;
        }
        server.logged("saved snapshot").await;
        checked(&server.member, "log").await;
        assert!(!server.log().contains("is corrupt"), "{}", server.log());
        let disk = format!("/proc/{}/cwd/disk/member", server.pid());
        // RocksDB may be about to replace some of the files.
        for file in files(Path::new(&disk), "").iter().filter(|file| file.to_string_lossy().contains(kind)) {
            let _cached = fs::read(file);
            let extents = Program::new("filefrag").line("-sv -b1024").arg(file).run().await.out;
            if let Some(first) = extents.lines().find(|line| line.trim_start().starts_with("0:")) {
                let block = first.split([':', '.']).nth(4).and_then(|block| block.trim().parse::<u64>().ok());
                flip(&dir.join("image"), block.expect(first) * 1024 + offset).expect("the image");
            }
        }
        server.logged_all(&["is corrupt", kind]).await;
    }
}
