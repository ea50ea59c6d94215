"""Builds a wheel that contains the programs, so that `pip install FILE.whl` puts them on PATH.

python3 packaging/wheel.py VERSION MACHINE DIRECTORY OUT
python3 packaging/wheel.py --glibc PROGRAM        prints the oldest glibc that the program runs with
"""

import base64
import hashlib
import pathlib
import re
import stat
import sys
import zipfile


def glibc(program: pathlib.Path) -> str:
    """Returns the newest glibc version that any symbol of the program requires."""
    versions = {tuple(map(int, found.split(b"."))) for found in re.findall(rb"GLIBC_(2\.\d+)\0", program.read_bytes())}
    return ".".join(map(str, max(versions)))


def make(version: str, machine: str, directory: pathlib.Path, out: pathlib.Path) -> None:
    needed = glibc(directory / "bin/overlay").replace(".", "_")
    tag = f"py3-none-manylinux_{needed}_{machine}"
    about, scripts = f"overlay_engine-{version}.dist-info", f"overlay_engine-{version}.data/scripts"
    metadata = f"""Metadata-Version: 2.4
Name: overlay-engine
Version: {version}
Summary: A distributed SQL engine for time-series and air-quality data
License-Expression: Apache-2.0
License-File: LICENSE
License-File: THIRD-PARTY-LICENCES.txt
Description-Content-Type: text/markdown

{(directory / "README.md").read_text()}"""
    files = {f"{scripts}/{path.name}": path.read_bytes() for path in sorted((directory / "bin").iterdir())}
    files |= {f"{about}/licenses/{name}": (directory / name).read_bytes() for name in ["LICENSE", "THIRD-PARTY-LICENCES.txt"]}
    files[f"{about}/METADATA"] = metadata.encode()
    files[f"{about}/WHEEL"] = f"Wheel-Version: 1.0\nGenerator: overlay\nRoot-Is-Purelib: false\nTag: {tag}\n".encode()

    def line(name: str, data: bytes) -> str:
        digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
        return f"{name},sha256={digest},{len(data)}\n"

    record = f"{about}/RECORD"
    files[record] = ("".join(line(name, data) for name, data in files.items()) + f"{record},,\n").encode()
    with zipfile.ZipFile(out / f"overlay_engine-{version}-{tag}.whl", "w") as wheel:
        for name, data in files.items():
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (stat.S_IFREG | (0o755 if name.startswith(scripts) else 0o644)) << 16
            entry.compress_type = zipfile.ZIP_DEFLATED
            wheel.writestr(entry, data, compresslevel=9)


if sys.argv[1] == "--glibc":
    print(glibc(pathlib.Path(sys.argv[2])))
else:
    make(sys.argv[1], sys.argv[2], pathlib.Path(sys.argv[3]), pathlib.Path(sys.argv[4]))
