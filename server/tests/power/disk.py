"""An in-memory FUSE file system that can show what a power cut at any earlier moment would have left.

A file's bytes are durable once that file is synced, and a name once its directory is synced. Nothing else is.
"""

import errno
import os
import re
import stat
import subprocess
import threading
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pyfuse3
import trio

PAGE = 4096
ZEROS = bytes(PAGE)
RENAME_WHITEOUT = 4


@dataclass
class Inode:
    mode: int
    path: str = ""
    size: int = 0
    pages: dict[int, bytes] = field(default_factory=dict)
    names: dict[bytes, int] = field(default_factory=dict)
    changed: set[bytes] = field(default_factory=set)  # Names, since the last sync.


@dataclass
class Event:
    number: int
    inode: Inode
    # "FILE", or "DIRECTORY/ CHANGED NAMES". Empty if a directory changed without a sync.
    sync: str


class Disk(pyfuse3.Operations):  # type: ignore[misc]
    def __init__(self) -> None:
        super().__init__()
        self.inodes = {pyfuse3.ROOT_INODE: Inode(stat.S_IFDIR | 0o700)}
        self.history: list[Event] = []
        # Called before each sync, which does not happen if it returns true.
        self.interrupts: Callable[[str], bool] = lambda _sync: False
        self.listings: list[tuple[int, list[bytes]]] = []
        self.top = self.add(pyfuse3.ROOT_INODE, b"upper", stat.S_IFDIR | 0o700).st_ino
        self.inodes[self.top].path = ""
        self.add(pyfuse3.ROOT_INODE, b"work", stat.S_IFDIR | 0o700)

    def now(self) -> int:
        return len(self.history)

    def write_image(self, to: Path, moment: int, keep_names: str, ignored: Container[int]) -> None:
        """Writes what was durable at `moment`, without the syncs that completed at the `ignored` moments.

        Directories whose path matches `keep_names` also keep their unsynced changes.
        """
        durable = {
            event.number: event.inode
            for at, event in enumerate(self.history[:moment], 1)
            if (at not in ignored if event.sync else keep_names and re.search(keep_names, event.inode.path))
        }

        def write(number: int, path: Path) -> None:
            inode = durable.get(number, Inode(self.inodes[number].mode))
            if stat.S_ISDIR(inode.mode):
                path.mkdir(0o700)
                for name, child in inode.names.items():
                    write(child, path / name.decode())
            elif stat.S_ISREG(inode.mode):
                with path.open("wb") as file:
                    file.truncate(inode.size)
                    for index, page in inode.pages.items():
                        os.pwrite(file.fileno(), page[: inode.size - index * PAGE], index * PAGE)

        write(self.top, to)

    def record(self, number: int, sync: str = "") -> None:
        inode = self.inodes[number]
        self.history.append(Event(number, replace(inode, pages=dict(inode.pages), names=dict(inode.names)), sync))

    def attributes(self, number: int) -> Any:
        found, inode = pyfuse3.EntryAttributes(), self.inodes[number]
        found.st_ino, found.st_mode, found.st_size = number, inode.mode, inode.size
        # The kernel refuses to link a file whose count it has decremented to zero.
        found.st_nlink = 2
        return found

    def bind(self, parent: int, name: bytes, number: int | None) -> None:
        directory = self.inodes[parent]
        if name in directory.names and self.inodes[directory.names[name]].names:
            raise pyfuse3.FUSEError(errno.ENOTEMPTY)
        if number is None:
            del directory.names[name]
        else:
            directory.names[name] = number
            self.relabel(number, f"{directory.path}/{name.decode()}")
        directory.changed.add(name)
        self.record(parent)

    def relabel(self, number: int, path: str) -> None:
        self.inodes[number].path = path
        for name, child in self.inodes[number].names.items():
            self.relabel(child, f"{path}/{name.decode()}")

    def add(self, parent: int, name: bytes, mode: int) -> Any:
        number = len(self.inodes) + 1
        self.inodes[number] = Inode(mode)
        self.bind(parent, name, number)
        return self.attributes(number)

    # FUSE operations. The handle of a file is its inode number.

    async def fsync(self, number: int, _data_only: bool) -> None:
        if not self.interrupts(sync := self.inodes[number].path):
            self.record(number, sync)

    async def fsyncdir(self, handle: int, _data_only: bool) -> None:
        number = self.listings[handle][0]
        directory = self.inodes[number]
        if not self.interrupts(sync := f"{directory.path}/ {b' '.join(sorted(directory.changed)).decode()}"):
            self.record(number, sync)
            directory.changed.clear()

    async def lookup(self, parent: int, name: bytes, _context: object) -> Any:
        if name not in self.inodes[parent].names:
            raise pyfuse3.FUSEError(errno.ENOENT)
        return self.attributes(self.inodes[parent].names[name])

    async def getattr(self, number: int, _context: object) -> Any:
        return self.attributes(number)

    async def setattr(self, number: int, new: Any, fields: Any, *_: object) -> Any:
        inode = self.inodes[number]
        if fields.update_size:
            inode.size = new.st_size
            inode.pages = {
                index: page[: inode.size - index * PAGE].ljust(PAGE, b"\0")
                for index, page in inode.pages.items()
                if index * PAGE < inode.size
            }
        return self.attributes(number)

    async def mknod(self, parent: int, name: bytes, mode: int, *_: object) -> Any:
        return self.add(parent, name, mode)

    async def mkdir(self, parent: int, name: bytes, mode: int, _context: object) -> Any:
        return self.add(parent, name, stat.S_IFDIR | mode)

    async def link(self, number: int, parent: int, name: bytes, _context: object) -> Any:
        self.bind(parent, name, number)
        return self.attributes(number)

    async def unlink(self, parent: int, name: bytes, _context: object) -> None:
        self.bind(parent, name, None)

    rmdir = unlink

    async def rename(self, parent: int, name: bytes, to: int, new: bytes, flags: int, _context: object) -> None:
        if flags & pyfuse3.RENAME_EXCHANGE:
            raise pyfuse3.FUSEError(errno.EINVAL)
        self.bind(to, new, self.inodes[parent].names[name])
        del self.inodes[parent].names[name]
        self.record(parent)
        if flags & RENAME_WHITEOUT:
            self.add(parent, name, stat.S_IFCHR)

    async def open(self, number: int, flags: int, _context: object) -> Any:
        if flags & os.O_TRUNC:
            self.inodes[number].size, self.inodes[number].pages = 0, {}
        return pyfuse3.FileInfo(fh=number)

    async def read(self, number: int, offset: int, length: int) -> bytes:
        inode = self.inodes[number]
        end = max(offset, min(offset + length, inode.size))
        pages = b"".join(inode.pages.get(index, ZEROS) for index in range(offset // PAGE, end // PAGE + 1))
        return pages[offset % PAGE :][: end - offset]

    async def write(self, number: int, offset: int, data: bytes) -> int:
        inode, done = self.inodes[number], 0
        while done < len(data):
            index, start = divmod(offset + done, PAGE)
            piece, old = data[done : done + PAGE - start], inode.pages.pop(index, ZEROS)
            if (page := old[:start] + piece + old[start + len(piece) :]) != ZEROS:
                inode.pages[index] = page
            done += len(piece)
        inode.size = max(inode.size, offset + done)
        return done

    async def opendir(self, number: int, _context: object) -> int:
        self.listings.append((number, []))
        return len(self.listings) - 1

    async def readdir(self, handle: int, start: int, token: object) -> None:
        number, entries = self.listings[handle]
        names = self.inodes[number].names
        if start == 0:
            entries[:] = [b".", *names]
        for position, name in enumerate(entries[start:], start + 1):
            child = number if name == b"." else names.get(name)
            if child and not pyfuse3.readdir_reply(token, name, self.attributes(child), position):
                break

    async def statfs(self, _context: object) -> Any:
        space = pyfuse3.StatvfsData()
        space.f_bsize = space.f_frsize = PAGE
        space.f_blocks = space.f_bfree = space.f_bavail = space.f_files = space.f_ffree = space.f_favail = 1 << 24
        space.f_namemax = 255
        return space

    async def setxattr(self, *_: object) -> None:
        """An overlay requires this, but needs no attribute back while its lower layer is empty."""

    removexattr = setxattr


@contextmanager
def mounted(work: Path) -> Iterator[Disk]:
    """Mounts a new disk at `work/direct` and `work/overlay`. Use only one of them.

    A node keeps no local log on FUSE, but does on an overlay. There, however, the hard links of a snapshot become
    stale once their first name is removed.
    """
    disk = Disk()
    for name in ("fuse", "lower", "overlay"):
        (work / name).mkdir()
    (work / "direct").symlink_to("fuse/upper")
    pyfuse3.init(disk, str(work / "fuse"), set())

    def serve() -> None:
        try:
            trio.run(pyfuse3.main)
        finally:
            pyfuse3.close(unmount=False)

    server = threading.Thread(target=serve, daemon=True)
    server.start()
    try:
        layers = "userxattr,lowerdir=lower,upperdir=fuse/upper,workdir=fuse/work"
        subprocess.run(["mount", "-t", "overlay", "-o", layers, "overlay", "overlay"], cwd=work, check=True)
        yield disk
    finally:
        subprocess.run(["umount", "--lazy", "overlay", "fuse"], cwd=work)
        server.join()
