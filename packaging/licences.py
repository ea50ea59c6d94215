"""Reads `cargo metadata` from standard input and prints the licence texts of all linked packages."""

import json
import pathlib
import sys

metadata = json.load(sys.stdin)
linked = {node["id"] for node in metadata["resolve"]["nodes"]}
packages = [package for package in metadata["packages"] if package["source"] and package["id"] in linked]
texts: dict[str, list[str]] = {}
for package in sorted(packages, key=lambda package: package["name"]):
    directory = pathlib.Path(package["manifest_path"]).parent
    named = f"{package['name']} {package['version']} ({package['license']})"
    files = [path for path in sorted(directory.iterdir()) if path.name.upper().startswith(("LICEN", "COPYING", "NOTICE"))]
    for path in files if files else [None]:
        text = path.read_text(errors="replace").strip() if path and path.is_file() else "The package includes no licence text."
        texts.setdefault(text, []).append(named)
for text, names in texts.items():
    print("=" * 120, *dict.fromkeys(names), "-" * 120, text, "", sep="\n")
