#!/usr/bin/env python3
"""Checks the documentation.

    docs.py links                  check links, anchors, the book's contents and length, and references from source files
    docs.py run PAGE... BIN_DIR    run the pages' `sh` blocks in one temporary directory, with BIN_DIR first on PATH;
                                   they must print the text of each `output` block
    docs.py run PAGE... WHEEL      the same in a new Python environment, for pages that install the wheel themselves
    docs.py clone PAGE TARGET_DIR  the same as if in a fresh clone, for a page that runs Cargo and sets PATH itself

A PAGE that ends in .py is a program that checks what the pages before it have done.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import venv
from collections import Counter
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[1]
BOOK = ROOT / "docs"
USER_PAGES = ["*.md", "analyse/*.md", "operate/*.md", "teach/*.md"]
USER_WORDS_MAX = 44_000
RUN_TIMEOUT_S = 120
# Cargo may have to compile the benchmarks.
CLONE_TIMEOUT_S = 900
STOP_TIMEOUT_S = 30

CODE_BLOCK = re.compile(r"^ *```([^\n]*)\n(.*?)^ *```$", re.M | re.S)
# An inline link or image, or the definition of a reference link.
LINK = re.compile(r"\]\(([^)\s]+)[^)]*\)|^\[[^\]^]+\]: +(\S+)", re.M)
BOOK_PATH = re.compile(r"(?<![\w/.-])(?:\.\./)*(docs/[\w/-]+\.md)(#[\w-]+)?")


def prose(page):
    """Returns the text of a page without its code blocks."""
    return CODE_BLOCK.sub("", page.read_text(encoding="utf-8"))


def anchors(page):
    """Yields the anchors that GitHub and mdBook generate for the headings of a page."""
    seen = Counter()
    for heading in re.findall(r"^#+ +(.*)", prose(page), re.M):
        text = re.sub(r"\]\([^)]*\)", "", heading).strip().lower()
        anchor = re.sub(r"[^\w -]", "", text).replace(" ", "-")
        yield f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor
        seen[anchor] += 1


def relative_links(page):
    """Yields the text, target path and anchor of each relative link in a page."""
    for inline, reference in LINK.findall(re.sub(r"`[^`\n]*`", "", prose(page))):
        link = inline or reference
        if not re.match(r"[a-z][a-z+.-]*:", link):
            path, _, anchor = unquote(link).partition("#")
            yield link, (page.parent / path).resolve() if path else page, anchor


def is_broken(target, anchor):
    return not target.exists() or bool(anchor and target.suffix == ".md" and anchor not in anchors(target))


def problems_in(file, contents):
    """Yields the problems of one file. `contents` is the set of pages that SUMMARY.md lists."""
    if file.suffix == ".md":
        is_in_book = BOOK in file.parents
        if is_in_book and file not in contents and file.name != "SUMMARY.md":
            yield "not listed in docs/SUMMARY.md"
        for link, target, anchor in relative_links(file):
            if is_broken(target, anchor):
                yield f"broken link {link}"
            elif is_in_book and BOOK not in target.parents:
                yield f"link {link} leaves docs/ and would be broken in the built book"
    for path, anchor in sorted(set(BOOK_PATH.findall(file.read_text(encoding="utf-8", errors="replace")))):
        if is_broken(ROOT / path, anchor[1:]):
            yield f"broken reference {path}{anchor}"


def check_links():
    names = subprocess.check_output(["git", "ls-files", "-z"], cwd=ROOT, text=True).split("\0")
    files = [name for name in names if (ROOT / name).is_file()]
    contents = {target for _, target, _ in relative_links(BOOK / "SUMMARY.md")}
    problems = [f"{name}: {problem}" for name in files for problem in problems_in(ROOT / name, contents)]
    user_pages = [page for pattern in USER_PAGES for page in BOOK.glob(pattern)]
    words = sum(len(page.read_text(encoding="utf-8").split()) for page in user_pages)
    if words > USER_WORDS_MAX:
        problems.append(f"docs: the user pages have {words:,} words; shorten them to {USER_WORDS_MAX:,}")
    print("\n".join(problems) or f"checked links and references in {len(files)} files; the user pages have {words:,} words")
    return 1 if problems else 0


def stop_nodes(directory, environment):
    """Stops the nodes that were started in `directory`, by force if `overlay down` fails."""
    with suppress(OSError, subprocess.TimeoutExpired):
        subprocess.run(["overlay", "down"], cwd=directory, env=environment, capture_output=True, timeout=STOP_TIMEOUT_S)
    for pid_file in directory.glob("**/nodes/*/pid"):
        with suppress(OSError, ValueError):
            pid = int(pid_file.read_text())
            # A stale file may name an unrelated process.
            if Path(f"/proc/{pid}/cwd").resolve().is_relative_to(directory):
                os.kill(pid, signal.SIGKILL)


def code_blocks(page, wanted):
    return [code for language, code in CODE_BLOCK.findall(page.read_text(encoding="utf-8")) if language == wanted]


def shell_script(page):
    if page.suffix == ".py":
        return f"python3 -B {shlex.quote(str(page.resolve()))}\n"
    blocks = code_blocks(page, "sh")
    if not blocks:
        sys.exit(f"{page} has no `sh` blocks")
    return "".join(blocks)


def run_pages(pages, programs):
    if programs.suffix == ".whl":
        with tempfile.TemporaryDirectory() as environment:
            venv.create(environment, with_pip=True)
            return run_script(pages, Path(environment, "bin"), files=[programs])
    if not (programs / "overlay").is_file():
        sys.exit(f"{programs} does not contain `overlay`; build it first")
    return run_script(pages, programs)


def run_script(pages, bin_dir=None, files=(), target=None):
    """Runs the pages in a new directory that has only `files`.

    With Cargo's `target` directory, the new directory stands in for a clone. It is inside the repository, so that Cargo
    finds the workspace and reuses its build, but it has its own datasets and state.
    """
    parent = ROOT / "datasets" if target else None
    timeout_s = CLONE_TIMEOUT_S if target else RUN_TIMEOUT_S
    script = "".join(map(shell_script, pages))
    # Variables such as OVERLAY_CONFIG would direct the commands to another cluster.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("OVERLAY_")}
    if bin_dir:
        environment["PATH"] = f"{bin_dir.resolve()}{os.pathsep}{os.environ['PATH']}"
    command = ["bash", "-e", "-x", "-o", "pipefail", "-c", script]
    expected = [text for page in pages for text in code_blocks(page, "output")]
    with tempfile.TemporaryDirectory(dir=parent) as name, tempfile.TemporaryFile("w+") as output:
        directory = Path(name).resolve()
        for file in files:
            (directory / file.name).symlink_to(file.resolve())
        if target:
            (directory / "target").symlink_to(target.resolve())
            # Through a link, their relative paths would lead to the repository's datasets and state.
            shutil.copytree(ROOT / "configs", directory / "configs")
        shell = subprocess.Popen(command, cwd=directory, env=environment, stdin=subprocess.DEVNULL,
                                 stdout=output if expected else None, start_new_session=True)
        try:
            code = shell.wait(timeout_s * len(pages))
            output.seek(0)
            printed = output.read()
            print(printed, end="")
            return code or next((f"the commands did not print:\n{text}" for text in expected if text not in printed), 0)
        except subprocess.TimeoutExpired:
            sys.exit(f"{', '.join(map(str, pages))} did not finish within {timeout_s} s per page")
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()
            stop_nodes(directory, environment)


if __name__ == "__main__":
    # Exit through the cleanup handlers when CI cancels the job.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    arguments = sys.argv[1:]
    if arguments == ["links"]:
        sys.exit(check_links())
    if len(arguments) >= 3 and arguments[0] == "run":
        sys.exit(run_pages([Path(page) for page in arguments[1:-1]], Path(arguments[-1])))
    if len(arguments) == 3 and arguments[0] == "clone":
        sys.exit(run_script([Path(arguments[1])], target=Path(arguments[2])))
    sys.exit(__doc__)
