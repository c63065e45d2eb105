"""Shows a directory through FUSE, and stops answering on request.

usage: server.py MOUNTPOINT BACKING KIND

KIND "killable" leaves requests in the kernel, where SIGKILL ends the wait, as on a hard NFS mount. KIND "unkillable" reads
them and withholds the replies, as sshfs and rclone do; close() then waits too, because they implement FLUSH.

Each line of standard input is a command, which is confirmed with a line of output: "hang", "resume", "delay SECONDS" or
"cache SECONDS". The server exits at the end of the input, which ends every wait. The message formats are those of
<linux/fuse.h>, version 7.26.
"""
import collections
import ctypes
import errno
import os
import select
import struct
import sys
import time

LOOKUP, FORGET, GETATTR, SETATTR, READLINK, MKDIR, UNLINK, RMDIR, RENAME = 1, 2, 3, 4, 5, 9, 10, 11, 12
OPEN, READ, WRITE, STATFS, RELEASE, FSYNC, FLUSH, INIT = 14, 15, 16, 17, 18, 20, 25, 26
OPENDIR, READDIR, RELEASEDIR, FSYNCDIR, ACCESS, CREATE, INTERRUPT, BATCH_FORGET = 27, 28, 29, 30, 34, 35, 36, 42
PARALLEL_DIROPS = 1 << 18
DIRECT_IO = 1
SET_MODE, SET_SIZE = 1, 8
HEADER_SIZE = 40
MAX_WRITE = 65536

mount_point, backing, kind = sys.argv[1:]
paths = [None, backing]  # by node ID
node_ids = {backing: 1}
cache_seconds = 1  # libfuse's default


def attributes(path):
    s = os.lstat(path)
    times = (int(s.st_atime), int(s.st_mtime), int(s.st_ctime))
    nanoseconds = (s.st_atime_ns % 10**9, s.st_mtime_ns % 10**9, s.st_ctime_ns % 10**9)
    return struct.pack("6Q10I", s.st_ino, s.st_size, s.st_blocks, *times, *nanoseconds,
                       s.st_mode, s.st_nlink, s.st_uid, s.st_gid, 0, 4096, 0)


def entry(path):
    packed = attributes(path)
    if path not in node_ids:
        node_ids[path] = len(paths)
        paths.append(path)
    return struct.pack("4Q2I", node_ids[path], 0, cache_seconds, cache_seconds, 0, 0) + packed


def open_file(path, flags):
    passed = os.O_ACCMODE | os.O_APPEND | os.O_CREAT | os.O_TRUNC | os.O_EXCL
    return struct.pack("QII", os.open(path, flags & passed, 0o644), DIRECT_IO, 0)


def list_directory(path, offset, size):
    out = b""
    for position, name in enumerate(sorted(os.listdir(path))[offset:], offset + 1):
        s = os.lstat(os.path.join(path, name))
        encoded = os.fsencode(name)
        record = struct.pack("QQII", s.st_ino, position, len(encoded), s.st_mode >> 12) + encoded
        record += bytes(-len(record) % 8)
        if len(out) + len(record) > size:
            break
        out += record
    return out


def rename(old, new):
    os.rename(old, new)
    node_ids.pop(new, None)
    for path in [p for p in node_ids if p == old or p.startswith(old + "/")]:
        node = node_ids.pop(path)
        paths[node] = new + path[len(old):]
        node_ids[paths[node]] = node


def serve(opcode, path, body):
    """Returns the body of the reply to one request, or raises OSError."""
    def name(offset, index=0):
        return os.fsdecode(body[offset:].split(b"\0")[index])

    def child(offset):
        return os.path.join(path, name(offset))

    if opcode == INIT:
        return struct.pack("IIIIHHI", 7, 26, 0, PARALLEL_DIROPS, 0, 0, MAX_WRITE) + bytes(40)
    if opcode == LOOKUP:
        return entry(child(0))
    if opcode == SETATTR:
        valid, size = struct.unpack_from("I12xQ", body)
        if valid & SET_SIZE:
            os.truncate(path, size)
        if valid & SET_MODE:
            os.chmod(path, struct.unpack_from("I", body, 68)[0])
    if opcode in (GETATTR, SETATTR):
        return struct.pack("QII", cache_seconds, 0, 0) + attributes(path)
    if opcode == READLINK:
        return os.fsencode(os.readlink(path))
    if opcode == MKDIR:
        os.mkdir(child(8))
        return entry(child(8))
    if opcode == UNLINK:
        os.unlink(child(0))
        return b""
    if opcode == RMDIR:
        os.rmdir(child(0))
        return b""
    if opcode == RENAME:
        new_parent = paths[struct.unpack_from("Q", body)[0]]
        rename(child(8), os.path.join(new_parent, name(8, 1)))
        return b""
    if opcode == OPEN:
        return open_file(path, struct.unpack_from("I", body)[0])
    if opcode == CREATE:
        handle = open_file(child(16), struct.unpack_from("I", body)[0])
        return entry(child(16)) + handle
    if opcode == READ:
        fd, offset, size = struct.unpack_from("QQI", body)
        return os.pread(fd, size, offset)
    if opcode == WRITE:
        fd, offset, size = struct.unpack_from("QQI", body)
        return struct.pack("II", os.pwrite(fd, body[40:40 + size], offset), 0)
    if opcode == RELEASE:
        os.close(struct.unpack_from("Q", body)[0])
        return b""
    if opcode == STATFS:
        return bytes(80)
    if opcode == OPENDIR:
        return bytes(16)
    if opcode == READDIR:
        return list_directory(path, *struct.unpack_from("8xQI", body))
    if opcode in (FSYNC, FSYNCDIR, RELEASEDIR, ACCESS):
        return b""
    if opcode == FLUSH and kind == "unkillable":
        return b""
    raise OSError(errno.ENOSYS, "not implemented")


def reply(device, request):
    opcode, unique, node = struct.unpack_from("4xIQQ", request)
    if opcode in (FORGET, INTERRUPT, BATCH_FORGET):  # these have no reply
        return

    try:
        body = serve(opcode, paths[node], request[HEADER_SIZE:])
        status = 0
    except OSError as e:
        body = b""
        status = -e.errno

    try:
        os.write(device, struct.pack("IiQ", 16 + len(body), status, unique) + body)
    except FileNotFoundError:  # the caller was killed
        pass


def main():
    global cache_seconds
    device = os.open("/dev/fuse", os.O_RDWR | os.O_NONBLOCK)
    options = b"fd=%d,rootmode=40000,user_id=0,group_id=0,allow_other" % device
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mount(b"volume", os.fsencode(mount_point), b"fuse", 0, options) != 0:
        sys.exit("mount: " + os.strerror(ctypes.get_errno()))
    print("mounted", flush=True)

    hung = False
    delay = 0.0
    pending = collections.deque()  # of (due time, request)
    while True:
        sources = [sys.stdin]
        if not (hung and kind == "killable"):
            sources.append(device)
        timeout = None
        if pending and not hung:
            timeout = max(0, pending[0][0] - time.monotonic())
        readable = select.select(sources, [], [], timeout)[0]

        if device in readable:
            try:
                pending.append((time.monotonic() + delay, os.read(device, MAX_WRITE + 4096)))
            except BlockingIOError:
                pass

        if sys.stdin in readable:
            words = sys.stdin.readline().split()
            if not words:
                return
            if words[0] == "delay":
                delay = float(words[1])
            elif words[0] == "cache":
                cache_seconds = int(words[1])
            else:
                hung = words[0] == "hang"
            print("ok", flush=True)

        while pending and not hung and pending[0][0] <= time.monotonic():
            reply(device, pending.popleft()[1])


main()
