"""Makes Python on Linux resemble that of another system, before anything else is imported.

The environment of the pure wheel imports this file at startup, and $DENGINE_LIKE names the
system. It removes names and modules from the standard library; `sys.platform` does not change.
"""

import errno
import os
import sys

# Neither system has these. Some builds of Python for macOS lack poll.
LINUX = {
    "select": "epoll poll POLL.* EPOLL.*",
    "os": "eventfd.* EFD_.* O_PATH O_DIRECT O_TMPFILE pipe2 fdatasync posix_fa.* waitid "
    "memfd_create pidfd_open getrandom splice .*xattr",
    "_socket": "SOCK_NONBLOCK SOCK_CLOEXEC MSG_NOSIGNAL MSG_MORE TCP_USER_TIMEOUT TCP_CORK "
    "TCP_QUICKACK TCP_KEEPIDLE SO_PEERCRED",
    "time": "CLOCK_BOOTTIME",
}
# Windows also lacks these. Without socketpair, the socket module connects a pair over TCP.
UNIX = {
    "os": "fork.* register_at_fork O_CLOEXEC O_NONBLOCK O_NOCTTY O_DIRECTORY O_NOFOLLOW getuid "
    "gete[ug]id getgid killpg setsid p?(read|write)v pread pwrite f?chown fchmod mkfifo "
    "statvfs uname [gs]et_blocking",
    "_socket": "AF_UNIX socketpair MSG_DONTWAIT SO_REUSEPORT SCM_RIGHTS",
    "_signal": "SIG(HUP|KILL|PIPE|ALRM|CHLD|QUIT|STOP|CONT|USR.|WINCH) alarm setitimer pthread_.*",
    "time": "clock_.* CLOCK_.* tzset",
}
UNIX_MODULES = ("fcntl", "grp", "pty", "pwd", "resource", "syslog", "termios", "tty")


def remove(names):
    import re

    for module, patterns in names.items():
        found = vars(__import__(module))
        for name in [name for name in found if re.fullmatch(patterns.replace(" ", "|"), name)]:
            del found[name]


def connect_like_bsd():
    """Make `send` report only ENOTCONN while a socket connects, and after that has failed."""
    import socket
    import weakref

    connect, send, connecting = socket.socket.connect, socket.socket.send, weakref.WeakSet()

    def begin(self, address):
        # Over loopback, Linux connects at once. A client's sockets are made to take a moment.
        if not self.getblocking() and self.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY):
            connecting.add(self)
        connect(self, address)

    def checked_send(self, *arguments):
        if self in connecting:
            connecting.remove(self)
            raise OSError(errno.ENOTCONN, os.strerror(errno.ENOTCONN))
        self.getpeername()  # raises ENOTCONN too
        return send(self, *arguments)

    socket.socket.connect, socket.socket.send = begin, checked_send


def wait_like_windows():
    """Limit select to 512 sockets, and take `add_reader` and its relatives from the event loop."""
    import asyncio
    import select
    import stat

    original = select.select

    def sockets_only(readers, writers, errors, timeout=None):
        if max(len(readers), len(writers), len(errors)) > 512:
            raise ValueError("too many file descriptors in select()")
        if not all(stat.S_ISSOCK(os.fstat(fd).st_mode) for fd in (*readers, *writers)):
            raise OSError(errno.ENOTSOCK, os.strerror(errno.ENOTSOCK))
        return original(readers, writers, errors, timeout)

    select.select = sockets_only
    for name in ("add_reader", "add_writer", "remove_reader", "remove_writer"):
        setattr(asyncio.SelectorEventLoop, name, getattr(asyncio.AbstractEventLoop, name))


if (system := os.environ.get("DENGINE_LIKE")) in ("macos", "windows"):
    remove(LINUX)
    if system == "windows":
        remove(UNIX)
        sys.modules.update(dict.fromkeys(UNIX_MODULES))
        wait_like_windows()
    connect_like_bsd()
