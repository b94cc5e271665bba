//! A minimal root file system for test containers.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Creates a rootfs with busybox, a symlink for each applet, and the users "root" and "web".
pub fn busybox_root(root: &Path) {
    for dir in ["bin", "etc", "root", "tmp"] {
        fs::create_dir_all(root.join(dir)).unwrap();
    }
    fs::copy("/bin/busybox", root.join("bin/busybox")).unwrap();
    let programs = Command::new("/bin/busybox").arg("--list").output().unwrap();
    for program in String::from_utf8_lossy(&programs.stdout).lines() {
        // The list includes busybox itself, which already exists.
        let _ = std::os::unix::fs::symlink("busybox", root.join("bin").join(program));
    }
    let passwd = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:33::/tmp:/bin/sh\n";
    fs::write(root.join("etc/passwd"), passwd).unwrap();
    fs::write(root.join("etc/group"), "root:x:0:\nweb:x:33:\n").unwrap();
}
