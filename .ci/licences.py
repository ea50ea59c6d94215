"""Reads `cargo metadata` and refuses what comes from elsewhere than the package index, or under a licence that is not in the list."""

import json
import re
import sys

# Those that ask for no more than their text, beside a program under Apache-2.0.
ALLOWED = {
    "0BSD", "Apache-2.0", "Apache-2.0 WITH LLVM-exception", "BSD-2-Clause", "BSD-3-Clause", "BSL-1.0", "CC0-1.0", "MIT",
    "Unicode-3.0", "Zlib",
}  # fmt: skip
# MPL-2.0 asks that changes to a package's own files be published. These are used unchanged.
UNCHANGED = {("foca", "MPL-2.0")}


def is_allowed(licence: str) -> bool:
    """Whether an SPDX expression can be met; older packages write a stroke for OR."""
    words = {"AND": "and", "OR": "or"}
    named = r"[\w.+-]+( WITH [\w.+-]+)?"
    meaning = re.sub(named, lambda name: words.get(name[0], str(name[0] in ALLOWED)), licence.replace("/", " OR "))
    return bool(eval(meaning, {"__builtins__": {}}))


packages = [package for package in json.load(sys.stdin)["packages"] if package["source"]]
refused = [
    f"{package['name']} {package['version']}: {package['license']}, from {package['source']}"
    for package in packages
    if not (is_allowed(package["license"] or "none") or (package["name"], package["license"]) in UNCHANGED)
    or not package["source"].startswith("registry+")
]
print("\n".join(refused) or f"{len(packages)} packages, all under licences that are in the list")
sys.exit(bool(refused))
