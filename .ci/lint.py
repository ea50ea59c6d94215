#!/usr/bin/env python3
"""Lints the Python, TypeScript, JavaScript and shell files, except those that `unlinted.txt` lists.

Requires `ruff`, `mypy`, `oxlint` and `shellcheck` in PATH. `.ci/run lint` installs them.

The exceptions are a list instead of a query of Git, because a shallow clone lacks the commit that defines them.
"""

import re
import subprocess
import sys
from enum import Enum, auto
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
UNLINTED = ".ci/unlinted.txt"
#: The last commit whose files may be exempt.
BASE_COMMIT = "3dbd308d"


class Language(Enum):
    PYTHON = auto()
    TYPESCRIPT = auto()
    SHELL = auto()


SUFFIXES = {
    Language.PYTHON: {".py", ".pyi"},
    Language.TYPESCRIPT: {".ts", ".tsx", ".mts", ".cts", ".js", ".jsx", ".mjs", ".cjs"},
    Language.SHELL: {".sh", ".bash"},
}
INTERPRETERS = {Language.PYTHON: rb"python[\d.]*", Language.SHELL: rb"(ba|da|k)?sh"}


def main() -> int:
    listed = git_names("ls-files", "-z", "--cached", "--others", "--exclude-standard")
    languages = {name: language_of(ROOT / name) for name in sorted(listed) if (ROOT / name).is_file()}
    exempt = {line for line in (ROOT / UNLINTED).read_text(encoding="utf-8").splitlines() if not line.startswith("#")}
    problems = [f"{UNLINTED}: {name} is newer than {BASE_COMMIT}; remove this line" for name in too_new(exempt)]
    problems += [f"{UNLINTED}: {name} does not exist; remove this line" for name in sorted(exempt - languages.keys())]
    new = {name: language for name, language in languages.items() if language and name not in exempt}
    for command in commands(new):
        if subprocess.run(command, cwd=ROOT, check=False).returncode != 0:
            problems.append(f"failed: {' '.join(command)}")
    print("\n".join(problems) or f"files linted: {len(new)}")
    return 1 if problems else 0


def commands(files: dict[str, Language]) -> list[list[str]]:
    """Returns the commands that check the files. A linter without files would check the whole directory."""
    names = {wanted: [name for name, language in files.items() if language is wanted] for wanted in Language}
    linters = [
        (Language.PYTHON, ["ruff", "check", "--no-cache", "--quiet"]),
        (Language.PYTHON, ["ruff", "format", "--no-cache", "--quiet", "--diff"]),
        (Language.TYPESCRIPT, ["oxlint", "--deny-warnings", "--no-ignore"]),
        (Language.SHELL, ["shellcheck", "--external-sources", "--source-path=SCRIPTDIR"]),
    ]
    # Scripts in different directories may have the same module name, so mypy checks one at a time.
    mypy = ["mypy", "--config-file=python/pyproject.toml", "--strict", "--follow-imports=silent", "--no-error-summary"]
    typed = [[*mypy, name] for name in names[Language.PYTHON] if not is_test(Path(name))]
    return [linter + names[language] for language, linter in linters if names[language]] + typed


def language_of(file: Path) -> Language | None:
    """Returns the language that the file's suffix or its first line names."""
    for language, suffixes in SUFFIXES.items():
        if file.suffix in suffixes:
            return language
    with file.open("rb") as content:
        first_line = content.readline(200)
    for language, interpreter in INTERPRETERS.items():
        if re.match(rb"#!.*[/ ]" + interpreter + rb"(\s|$)", first_line):
            return language
    return None


def is_test(file: Path) -> bool:
    return "tests" in file.parts[:-1] or file.name.startswith("test_")


def too_new(names: set[str]) -> list[str]:
    """Returns the names that the base commit lacks, or none if the clone lacks that commit."""
    has_base = subprocess.run(["git", "cat-file", "-e", BASE_COMMIT], cwd=ROOT, capture_output=True, check=False)
    if has_base.returncode != 0:
        return []
    return sorted(names - git_names("ls-tree", "-rz", "--name-only", BASE_COMMIT))


def git_names(*arguments: str) -> set[str]:
    return set(subprocess.check_output(["git", *arguments], cwd=ROOT, encoding="utf-8").split("\0")) - {""}


if __name__ == "__main__":
    sys.exit(main())
