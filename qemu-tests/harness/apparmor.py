"""Runs a command under an emulation of Ubuntu's restriction of user namespaces. Needs root.

    python apparmor.py COMMAND…

On Ubuntu 24.04, a process that creates a user namespace without CAP_SYS_ADMIN gets the AppArmor
profile `unprivileged_userns`, which denies all capabilities. The first step that needs one is to
open /proc/self/setgroups for writing. Here a tracer fails that step with EACCES, unless the process
has called unshare(CLONE_NEWUSER) with CAP_SYS_ADMIN.
"""

import ctypes
import errno
import os
import re
import signal
import struct
import sys
from contextlib import suppress
from pathlib import Path

libc = ctypes.CDLL(None, use_errno=True)
libc.ptrace.argtypes = [ctypes.c_long] * 4
libc.prctl.argtypes = [ctypes.c_long] * 3

OPENAT, UNSHARE = 257, 272
CLONE_NEWUSER, CAP_SYS_ADMIN = 0x1000_0000, 21
CONTINUE, GET_REGISTERS, SET_REGISTERS, SEIZE = 7, 12, 13, 0x4206
FOLLOW_CHILDREN_AND_SECCOMP, SECCOMP_EVENT = 0x8E, 7
RESULT, THIRD, SECOND, FIRST, NUMBER = 10, 12, 13, 14, 15
"""Indexes in `struct user_regs_struct`: a system call's result, its first three arguments, and its
number."""
WAIT_ALL = 0x4000_0000


def stop_at_traced_calls():
    """Installs a filter that passes openat and unshare to the tracer (seccomp(2))."""
    load, jump_if_equal, ret, allow, trace = 0x20, 0x15, 0x06, 0x7FFF_0000, 0x7FF0_0000
    instructions = [
        (load, 0, 0, 0), (jump_if_equal, 2, 0, OPENAT), (jump_if_equal, 1, 0, UNSHARE),
        (ret, 0, 0, allow), (ret, 0, 0, trace),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in instructions))
    program = ctypes.create_string_buffer(struct.pack("HP", len(instructions), ctypes.addressof(code)))
    set_seccomp, mode_filter = 22, 2
    assert libc.prctl(set_seccomp, mode_filter, ctypes.addressof(program)) == 0


def handle_syscall(pid, exempt):
    registers = (ctypes.c_long * 27)()
    libc.ptrace(GET_REGISTERS, pid, 0, ctypes.addressof(registers))
    if registers[NUMBER] == UNSHARE and registers[FIRST] & CLONE_NEWUSER:
        effective = re.search(r"CapEff:\s(\w+)", Path(f"/proc/{pid}/status").read_text())[1]
        if int(effective, 16) >> CAP_SYS_ADMIN & 1:
            exempt.add(pid)
    elif registers[NUMBER] == OPENAT and registers[THIRD] & os.O_WRONLY and pid not in exempt:
        with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
            path = os.pread(memory.fileno(), 64, registers[SECOND]).partition(b"\0")[0]
        if path.endswith(b"setgroups"):
            registers[NUMBER], registers[RESULT] = -1, -errno.EACCES
            libc.ptrace(SET_REGISTERS, pid, 0, ctypes.addressof(registers))


def trace():
    """Returns when all traced processes have exited."""
    exempt = set()
    with suppress(ChildProcessError):
        while True:
            pid, status = os.waitpid(-1, WAIT_ALL)
            if not os.WIFSTOPPED(status):
                exempt.discard(pid)
                continue
            event = status >> 16
            if event == SECCOMP_EVENT:
                with suppress(OSError):  # The process was killed.
                    handle_syscall(pid, exempt)
            libc.ptrace(CONTINUE, pid, 0, 0 if event else os.WSTOPSIG(status))


def main():
    # The command keeps this pid, so that its caller can signal it.
    command, (attached, notify) = os.getpid(), os.pipe()
    if os.fork() == 0:
        assert libc.ptrace(SEIZE, command, 0, FOLLOW_CHILDREN_AND_SECCOMP) == 0
        os.write(notify, b".")
        os.closerange(0, 3)
        trace()
        os._exit(0)
    os.close(notify)
    assert os.read(attached, 1)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    stop_at_traced_calls()
    os.execvp(sys.argv[1], sys.argv[1:])


if __name__ == "__main__":
    main()
