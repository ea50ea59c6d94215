"""A machine whose clock, power and disk a test controls. The disk is a real ext4 image, which needs root and a mount namespace."""

import contextlib
import fcntl
import glob
import hashlib
import os
import struct
import subprocess
import time

DAY_S = 86_400
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2


def fake_clock(offset_s):
    """Returns the environment variables that move a program's wall clock."""
    [library] = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    preload = f"{library} {os.environ.get('LD_PRELOAD', '')}".strip()
    return {"LD_PRELOAD": preload, "FAKETIME": f"{int(offset_s):+}", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def run(*words, **options):
    result = subprocess.run(list(map(str, words)), capture_output=True, **options)
    assert result.returncode == 0, result
    return result.stdout


def write_old_certificates(state):
    """Writes an authority for ten years and a certificate for two, with the fields that Overlay 0.2.0 gave them."""
    for key in "ca/ca.key", "tls/node.key":
        (state / key).parent.mkdir(parents=True, exist_ok=True)
        run(*f"openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out {key}".split(), cwd=state)
    identifier = hashlib.sha256(run(*"openssl pkey -in ca/ca.key -pubout -outform DER".split(), cwd=state)).hexdigest()[:40]
    authority = "-key ca/ca.key -out ca/ca.crt -days 3650 -addext basicConstraints=critical,CA:TRUE,pathlen:0"
    authority += f" -addext keyUsage=critical,keyCertSign,cRLSign -addext subjectKeyIdentifier={identifier}"
    node = "-key tls/node.key -out tls/node.crt -days 730 -CA ca/ca.crt -CAkey ca/ca.key"
    node += " -addext subjectAltName=IP:127.0.0.1,DNS:air.example -addext authorityKeyIdentifier=keyid"
    for subject, options in ("CA", authority), ("node", node):
        run("openssl", "req", "-x509", "-config", os.devnull, "-subj", f"/CN=Overlay {subject}", *options.split(), cwd=state)
    (state / "tls/ca.crt").write_bytes((state / "ca/ca.crt").read_bytes())
    (state / "tls/names").write_text("127.0.0.1\nair.example")


class Machine:
    """Runs `command` in the directory `card` whenever it has power."""

    def __init__(self, directory, command, environment):
        self.command = command
        self.environment = environment
        self.image = directory / "card.img"
        self.card = directory / "card"
        self.clock_file = directory / "clock"
        self.log = directory / "node.log"
        self.process = None
        self.card.mkdir()
        run("mkfs.ext4", "-q", "-m", "0", self.image, "128M")
        run("mount", "-o", "loop", self.image, self.card)

    def set_clock(self, unix_time):
        """Sets the clock. A running program follows within two seconds."""
        temporary = self.clock_file.with_suffix(".new")
        temporary.write_text(f"{round(unix_time - time.time()):+}\n")
        temporary.replace(self.clock_file)

    def boot(self, unix_time):
        self.set_clock(unix_time)
        clock = fake_clock(0) | {"FAKETIME_TIMESTAMP_FILE": str(self.clock_file), "FAKETIME_CACHE_DURATION": "1"}
        del clock["FAKETIME"]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, cwd=self.card, env=self.environment | clock, stdout=log, stderr=log)

    def cut_power(self):
        """Kills the program, discards all that the file system has not made durable, and mounts it again."""
        self.process.kill()
        self.process.wait()
        descriptor = os.open(self.card, os.O_RDONLY)
        fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        os.close(descriptor)
        run("umount", self.card)
        run("mount", "-o", "loop", self.image, self.card)

    def remount(self, option):
        """Applies `ro`, `rw`, or `abort`, which is ext4's reaction to an error of the device."""
        run("mount", "-o", f"remount,{option}", self.card)

    def fill(self):
        """Uses all free blocks, until `free` is called."""
        with open(self.card / "filler", "ab", buffering=0) as file:
            for size in 1 << 22, 1 << 16, 1 << 10:
                with contextlib.suppress(OSError):
                    while True:
                        os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)

    def free(self):
        (self.card / "filler").unlink()
        self.sync()

    def sync(self):
        run("sync", "--file-system", self.card)
