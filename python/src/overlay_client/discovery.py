"""Finds the cluster that the `overlay` command would use, by the rules in `docs/reference/configuration.md`.

The package cannot ask the command, because it is also installed without it.
"""

from __future__ import annotations

import contextlib
import ipaddress
import json
import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

#: The Leader's address in the shipped configuration.
LEADER = "127.0.0.1:60051"

#: The files that mark the directory of a cluster, in order of precedence. The last two are state without a configuration.
_MARKS = ("overlay.json", "configs/one_host.json", ".overlay/overlay.json", ".overlay/joined", ".overlay/cluster.key")

#: Each matches a string, which is kept, or else a comment or a trailing comma.
_COMMENT = re.compile(r'("(?:[^"\\]|\\.)*")|(?://|#)[^\n]*|/\*.*?\*/', re.DOTALL)
_TRAILING_COMMA = re.compile(r'("(?:[^"\\]|\\.)*")|,(?=\s*[]}])', re.DOTALL)


@dataclass(frozen=True)
class LocalCluster:
    """The state directory of a cluster, and its configuration, which is empty for a node that has joined."""

    state: Path
    config: dict[str, Any]

    @staticmethod
    def find() -> LocalCluster | None:
        """Returns the cluster of `OVERLAY_CONFIG`, or of the working directory or its nearest parent that has one."""
        if named := os.environ.get("OVERLAY_CONFIG"):
            return LocalCluster._read(Path(named))
        here = Path.cwd()
        for directory in (here, *here.parents):
            for path in (directory / mark for mark in _MARKS):
                with contextlib.suppress(OSError):
                    # A parent such as /tmp may contain the cluster of another user.
                    if path.stat().st_uid == here.stat().st_uid or directory == here:
                        return LocalCluster._read(path) if path.suffix == ".json" else LocalCluster(path.parent, {})
        return None

    @staticmethod
    def _read(path: Path) -> LocalCluster:
        text = _TRAILING_COMMA.sub(r"\1", _COMMENT.sub(r"\1 ", path.read_text(encoding="utf-8")))
        try:
            config = json.loads(text)
        except ValueError as error:
            raise ValueError(f"{path} is not valid JSON: {error}; run `overlay cluster config check`") from None
        # The paths of a generated configuration are relative to the parent of its state directory.
        base = path.parent.parent if path.match(".overlay/overlay.json") else path.parent
        return LocalCluster(base / config.get("state_dir", ".overlay"), config)

    @property
    def uses_tls(self) -> bool:
        if not self.config:
            return (self.state / "tls/node.crt").exists()
        hosts = [process.get("host", "localhost") for process in self._processes()]
        hosts += [process["advertise"].rpartition(":")[0] for process in self._processes() if "advertise" in process]
        return bool(self.config.get("tls")) or not (self.config.get("plaintext") or all(map(is_loopback, hosts)))

    def address(self) -> str:
        """Returns the address of a running node of this host, or else that of the configured Leader.

        Raises `ValueError` if there is neither.
        """
        # A node removes its address when it stops. One that was killed leaves it, so the node that started last is preferred.
        published = sorted(self.state.glob("nodes/*/address"), key=lambda path: path.stat().st_mtime)
        if published:
            return published[-1].read_text().strip()
        for process in sorted(self._processes(), key=lambda process: process.get("role") != "leader"):
            host, port = process.get("host", "localhost"), process.get("port")
            # The port of a generated configuration may since have gone to the cluster of another directory.
            if port and not (self.state / "overlay.json").exists():
                return str(process.get("advertise") or (f"[{host}]:{port}" if ":" in host else f"{host}:{port}"))
        raise ValueError(f"no node of the cluster in {self.state} is running; run `overlay up --detach`, or pass an address")

    def has_address(self, address: str) -> bool:
        """Returns whether `address` is the default one."""
        try:
            return address == self.address()
        except ValueError:
            return False

    def ca_file(self) -> Path | None:
        """Returns the cluster's authority, or None if those of the system are trusted."""
        path = self.state / "tls/ca.crt"
        return path if os.path.lexists(path) else None

    def key(self) -> str | None:
        """Returns the cluster key, if this user may read it."""
        try:
            return (self.state / "cluster.key").read_text(errors="replace")
        except OSError:
            return None

    def _processes(self) -> list[dict[str, Any]]:
        return list(self.config.get("processes", {}).values())


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host.lower() == "localhost"
