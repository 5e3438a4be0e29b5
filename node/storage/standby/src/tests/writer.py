"""Changes the files of the current directory in every way that a standby could miss. The argument is a seed."""

import ctypes
import mmap
import os
import random
import sys
import time
from collections.abc import Callable

KIB = 1024
PAGE = 4 * KIB
PUNCH_HOLE, COLLAPSE_RANGE, ZERO_RANGE, INSERT_RANGE = 0x03, 0x08, 0x10, 0x20
NAMES = [f"table-{number}" for number in range(5)]

choice = random.Random(int(sys.argv[1]))
libc = ctypes.CDLL(None)


def replace(name: str) -> None:
    with open("new", "wb") as file:
        file.write(choice.randbytes(choice.randint(256 * KIB, 512 * KIB)))
    os.rename("new", name)


for created in [*NAMES, "mapped", "direct"]:
    replace(created)
with open("small", "wb") as small_file:
    small_file.write(bytes(PAGE))
mappings = [mmap.mmap(os.open(name, os.O_RDWR), 0) for name in ("mapped", "small")]
direct = os.open("direct", os.O_RDWR | os.O_DIRECT)
aligned = mmap.mmap(-1, PAGE)


def allocate(file: int, mode: int, offset: int, length: int) -> None:
    # A range that the file system refuses changes nothing.
    libc.fallocate(file, mode, ctypes.c_long(offset), ctypes.c_long(length))


def write_mapped() -> None:
    mapping = choice.choice(mappings)
    mapping[choice.randrange(len(mapping))] = choice.randrange(256)


def write_directly() -> None:
    aligned[:] = choice.randbytes(PAGE)
    os.pwrite(direct, aligned, choice.randrange(60) * PAGE)


def write_with_old_time(file: int, offset: int) -> None:
    before = os.fstat(file)
    os.pwrite(file, choice.randbytes(100), offset)
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))


def copy_range(file: int, offset: int) -> None:
    with open("direct", "rb") as source:
        os.copy_file_range(source.fileno(), file, 4 * PAGE, choice.randrange(40) * PAGE, offset)


def swap() -> None:
    first, second = choice.sample(NAMES, 2)
    os.rename(first, "new")
    os.rename(second, first)
    os.rename("new", second)


def change_tree() -> None:
    directory = f"uploads-{choice.randrange(3)}"
    path = f"{directory}/{choice.randrange(4)}"
    other = f"uploads-{choice.randrange(3)}"
    if os.path.isdir(directory) and not os.path.exists(other):
        os.rename(directory, other)
    elif os.path.lexists(path):
        os.unlink(path)
        if not os.listdir(directory):
            os.rmdir(directory)
    else:
        os.makedirs(directory, exist_ok=True)
        choice.choice([os.link, os.symlink, lambda _, name: replace(name)])(choice.choice(NAMES), path)


def change_once(file: int) -> None:
    offset = choice.randrange(os.fstat(file).st_size + 1)
    page = offset - offset % PAGE
    changes: list[tuple[float, Callable[[], object]]] = [
        (2, lambda: os.pwrite(file, choice.randbytes(choice.randint(1, 9000)), offset)),
        (1, write_mapped),
        (1, write_directly),
        (1, lambda: allocate(file, choice.choice([PUNCH_HOLE, ZERO_RANGE, 0]), offset, choice.randint(1, 40 * KIB))),
        (0.3, lambda: allocate(file, choice.choice([COLLAPSE_RANGE, INSERT_RANGE]), page, 2 * PAGE)),
        (0.3, lambda: os.ftruncate(file, choice.randint(16 * KIB, 800 * KIB))),
        (1, lambda: write_with_old_time(file, offset)),
        (0.5, lambda: copy_range(file, page)),
        (0.5, lambda: os.fsync(file)),
        (0.1, swap),
        (0.1, lambda: replace(choice.choice(NAMES))),
        (0.5, change_tree),
        (0.2, lambda: os.setxattr(file, "user.note", choice.randbytes(4))),
        (0.2, lambda: os.fchown(file, choice.randrange(3), choice.randrange(3))),
    ]
    weights, actions = zip(*changes, strict=True)
    choice.choices(actions, weights)[0]()


print("ready", flush=True)
while True:
    descriptor = os.open(choice.choice(NAMES), os.O_RDWR)
    change_once(descriptor)
    os.close(descriptor)
    time.sleep(choice.random() / 2000)
