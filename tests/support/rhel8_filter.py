"""Run a command under the system call filter that RHEL 8 builds from one of this project's units.

    python -m tests.support.rhel8_filter protokube.service COMMAND...

Like systemd, this module uses libseccomp and skips names that do not exist on this architecture. The filter allows no
call that is newer than Linux 4.18, so it also stands in for RHEL 8's kernel.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
import sys
from pathlib import Path

#: The members of the groups in RHEL 8's systemd 239 (redhat-plumbers/systemd-rhel8, src/shared/seccomp-util.c).
_GROUPS = {
    "@mount": "chroot mount pivot_root umount umount2",
    "@system-service": """
        _llseek _newselect accept accept4 access add_key alarm arch_prctl bind brk capget capset chdir chmod chown
        chown32 clock_getres clock_gettime clock_nanosleep clone close connect copy_file_range creat dup dup2 dup3
        epoll_create epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_wait epoll_wait_old eventfd eventfd2 execve
        execveat exit exit_group faccessat fadvise64 fadvise64_64 fallocate fchdir fchmod fchmodat fchown fchown32
        fchownat fcntl fcntl64 fdatasync fgetxattr flistxattr flock fork fremovexattr fsetxattr fstat fstat64 fstatat64
        fstatfs fstatfs64 fsync ftruncate ftruncate64 futex futimesat get_mempolicy get_robust_list get_thread_area
        getcpu getcwd getdents getdents64 getegid getegid32 geteuid geteuid32 getgid getgid32 getgroups getgroups32
        getitimer getpeername getpgid getpgrp getpid getppid getpriority getrandom getresgid getresgid32 getresuid
        getresuid32 getrlimit getrusage getsid getsockname getsockopt gettid gettimeofday getuid getuid32 getxattr
        inotify_add_watch inotify_init inotify_init1 inotify_rm_watch io_cancel io_destroy io_getevents io_setup
        io_submit ioctl ioprio_get ioprio_set ipc kcmp keyctl kill lchown lchown32 lgetxattr link linkat listen
        listxattr llistxattr lremovexattr lseek lsetxattr lstat lstat64 madvise mbind membarrier memfd_create
        migrate_pages mincore mkdir mkdirat mknod mknodat mlock mlock2 mlockall mmap mmap2 move_pages mprotect
        mq_getsetattr mq_notify mq_open mq_timedreceive mq_timedsend mq_unlink mremap msgctl msgget msgrcv msgsnd msync
        munlock munlockall munmap name_to_handle_at nanosleep newfstatat nice oldfstat oldlstat oldolduname oldstat
        olduname open openat pause personality pipe pipe2 poll ppoll prctl pread64 preadv preadv2 prlimit64
        process_vm_readv process_vm_writev pselect6 pwrite64 pwritev pwritev2 read readahead readdir readlink readlinkat
        readv recv recvfrom recvmmsg recvmsg remap_file_pages removexattr rename renameat renameat2 request_key
        restart_syscall rmdir rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn rt_sigsuspend
        rt_sigtimedwait rt_tgsigqueueinfo sched_get_priority_max sched_get_priority_min sched_getaffinity sched_getattr
        sched_getparam sched_getscheduler sched_rr_get_interval sched_setaffinity sched_setattr sched_setparam
        sched_setscheduler sched_yield select semctl semget semop semtimedop send sendfile sendfile64 sendmmsg sendmsg
        sendto set_mempolicy set_robust_list set_thread_area set_tid_address set_tls setfsgid setfsgid32 setfsuid
        setfsuid32 setgid setgid32 setgroups setgroups32 setitimer setns setpgid setpriority setregid setregid32
        setresgid setresgid32 setresuid setresuid32 setreuid setreuid32 setrlimit setsid setsockopt setuid setuid32
        setxattr shmat shmctl shmdt shmget shutdown sigaction sigaltstack signal signalfd signalfd4 sigpending
        sigprocmask sigreturn sigsuspend socket socketcall socketpair splice stat stat64 statfs statfs64 statx symlink
        symlinkat sync sync_file_range syncfs sysinfo tee tgkill time timer_create timer_delete timer_getoverrun
        timer_gettime timer_settime timerfd_create timerfd_gettime timerfd_settime times tkill truncate truncate64
        ugetrlimit umask uname unlink unlinkat unshare userfaultfd utime utimensat utimes vfork vmsplice wait4 waitid
        waitpid write writev
    """,
}
#: SCMP_ACT_ALLOW and SCMP_ACT_ERRNO from seccomp.h.
_ALLOW = 0x7FFF0000
_FAIL_WITH_ERRNO = 0x00050000


def rhel8_prefix(unit: str) -> tuple[str, ...]:
    """Return a command prefix that applies the filter of a unit in systemd/."""
    # Without -P, the modules next to this file would hide those of the standard library.
    return (sys.executable, "-P", __file__, unit)


def _load_filter(unit: str) -> None:
    text = (Path(__file__).resolve().parents[2] / "systemd" / unit).read_text()
    settings = dict(re.findall(r"^(\w+)=(.*)$", text, re.MULTILINE))
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    default = _FAIL_WITH_ERRNO | getattr(errno, settings["SystemCallErrorNumber"])
    context = ctypes.c_void_p(library.seccomp_init(default))
    for entry in settings["SystemCallFilter"].split():
        for name in _GROUPS[entry].split():
            if (number := library.seccomp_syscall_resolve_name(name.encode())) >= 0:
                assert library.seccomp_rule_add(context, _ALLOW, number, 0) == 0, name
    assert library.seccomp_load(context) == 0


if __name__ == "__main__":
    _load_filter(sys.argv[1])
    os.execvp(sys.argv[2], sys.argv[2:])  # noqa: S606
