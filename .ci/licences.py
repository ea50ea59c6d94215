"""Reads `cargo metadata` and fails if a dependency is not from the registry or has a licence outside the allow-list."""

import json
import re
import sys

# Licences that require only their text to be distributed with an Apache-2.0 program.
ALLOWED = {
    "0BSD", "Apache-2.0", "Apache-2.0 WITH LLVM-exception", "BSD-2-Clause", "BSD-3-Clause", "BSL-1.0", "CC0-1.0", "ISC",
    "MIT", "Unicode-3.0", "Zlib",
}  # fmt: skip
# MPL-2.0 requires changes to a package's own files to be published. ODbL-1.0 requires the same of a database, and the
# attribution in README.md. These packages are used unmodified.
UNCHANGED = {("foca", "MPL-2.0"), ("tzf-dist", "MIT AND ODbL-1.0")}


def is_allowed(licence: str) -> bool:
    """Returns whether the allow-list satisfies an SPDX expression. Older packages write a slash for OR."""
    words = {"AND": "and", "OR": "or"}
    named = r"[\w.+-]+( WITH [\w.+-]+)?"
    meaning = re.sub(named, lambda name: words.get(name[0], str(name[0] in ALLOWED)), licence.replace("/", " OR "))
    return bool(eval(meaning, {"__builtins__": {}}))


packages = [package for package in json.load(sys.stdin)["packages"] if package["source"]]
rejected = [
    f"{package['name']} {package['version']}: {package['license']}, from {package['source']}"
    for package in packages
    if not (is_allowed(package["license"] or "none") or (package["name"], package["license"]) in UNCHANGED)
    or not package["source"].startswith("registry+")
]
print("\n".join(rejected) or f"{len(packages)} packages, all with allowed licences")
sys.exit(bool(rejected))
