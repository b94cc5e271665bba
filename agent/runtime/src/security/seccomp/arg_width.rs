//! Lists the syscall arguments that the kernel truncates to 32 bits. A filter sees the full 64-bit
//! register, so comparing all of it would let `socket(1 << 32 | AF_VSOCK, …)` bypass a rule (as in
//! CVE-2019-10063).

/// Syscalls grouped by a bitmask of their 32-bit arguments, where bit 0 is the first argument.
/// Taken from Linux 6.18's /sys/kernel/tracing/events/syscalls.
const NARROW: [(u8, &str); 29] = [
    (
        0b1,
        "accept alarm arch_prctl clock_adjtime clock_getres clock_gettime clock_settime close \
         dup epoll_create epoll_create1 eventfd exit exit_group fchdir fchmod fchmodat \
         fdatasync fgetxattr flistxattr fremovexattr fstat fstatfs fsync ftruncate futimesat \
         get_robust_list getgroups getitimer getpeername getpgid getrlimit getrusage getsid \
         getsockname inotify_init1 io_setup io_uring_setup iopl keyctl memfd_secret \
         migrate_pages mkdirat mlockall modify_ldt mq_getsetattr mq_notify mq_timedreceive \
         openat2 personality pkey_free prctl pread64 process_vm_readv process_vm_writev \
         pselect6 pwrite64 read readahead rt_sigaction rt_sigprocmask sched_get_priority_max \
         sched_get_priority_min sched_getparam sched_getscheduler sched_rr_get_interval \
         sched_setparam select set_mempolicy setfsgid setfsuid setgid setgroups setitimer \
         setrlimit setuid signalfd syncfs sysfs timer_create timer_delete timer_getoverrun \
         timer_gettime timerfd_gettime umask userfaultfd ustat write",
    ),
    (
        0b10,
        "access fsopen memfd_create mq_open open pipe2 ppoll setdomainname sethostname swapon \
         symlinkat umount2",
    ),
    (
        0b11,
        "clock_nanosleep dup2 eventfd2 fallocate fanotify_init fcntl flock getpriority \
         inotify_rm_watch ioctl ioprio_get kill landlock_restrict_self listen msgctl msgget \
         pidfd_open prlimit64 process_mrelease rt_sigqueueinfo sched_getaffinity \
         sched_setaffinity sched_setscheduler seccomp sendfile setns setpgid setregid setreuid \
         shmctl shutdown timer_settime timerfd_create timerfd_settime tkill",
    ),
    (
        0b100,
        "getrandom ioperm landlock_create_ruleset lsm_list_modules madvise mknod mlock2 msync \
         readlink",
    ),
    (
        0b101,
        "bind bpf connect epoll_pwait2 faccessat fspick getdents getdents64 getxattrat \
         inotify_add_watch listxattrat lseek mount_setattr open_by_handle_at open_tree \
         open_tree_attr openat quotactl recvmsg removexattrat renameat sched_setattr semop \
         semtimedop sendmsg setxattrat shmat shmget syslog unlinkat wait4",
    ),
    (0b110, "chown lchown poll"),
    (
        0b111,
        "close_range dup3 epoll_ctl fchown fsmount getsockopt ioprio_set kcmp membarrier \
         pidfd_getfd quotactl_fd reboot rt_tgsigqueueinfo semctl semget setpriority setresgid \
         setresuid socket socketpair tgkill",
    ),
    (0b1000, "listmount pkey_mprotect request_key statmount"),
    (
        0b1001,
        "accept4 cachestat fadvise64 fchmodat2 lsm_get_self_attr mknodat mq_timedsend msgsnd \
         newfstatat readlinkat recvfrom signalfd4 sync_file_range utimensat vmsplice",
    ),
    (0b1011, "fanotify_mark io_uring_register landlock_add_rule pidfd_send_signal tee waitid"),
    (0b1100, "futex_wake"),
    (
        0b1101,
        "epoll_pwait epoll_wait faccessat2 lsm_set_self_attr recvmmsg sched_getattr sendmmsg \
         statx",
    ),
    (0b1110, "futex_requeue perf_event_open rseq"),
    (0b1111, "io_uring_enter"),
    (0b1_0000, "add_key lsetxattr setxattr"),
    (0b1_0001, "execveat file_getattr file_setattr fsetxattr msgrcv name_to_handle_at"),
    (0b1_0011, "fsconfig"),
    (0b1_0101, "linkat move_mount renameat2"),
    (0b1_0110, "futex_waitv"),
    (0b1_0111, "setsockopt"),
    (0b1_1001, "process_madvise"),
    (0b1_1101, "fchownat"),
    (0b10_0000, "mbind preadv2 pwritev2"),
    (0b10_0001, "move_pages"),
    (0b10_0101, "copy_file_range splice"),
    (0b10_0110, "futex"),
    (0b10_1000, "futex_wait"),
    (0b10_1001, "sendto"),
    // The kernel uses only the low 32 bits of the flags (kernel/fork.c).
    (0b1, "clone"),
];

/// Returns whether the kernel reads only 32 bits of the given argument of syscall `name`.
pub(super) fn is_narrow(name: &str, argument: u32) -> bool {
    NARROW.iter().any(|(arguments, names)| {
        arguments & (1 << argument) != 0 && names.split(' ').any(|known| known == name)
    })
}
