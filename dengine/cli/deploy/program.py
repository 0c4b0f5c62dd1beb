"""Works out how the user and a systemd service can invoke this installation of dengine."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import stat
import sys
from importlib import metadata
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from dengine._system.directories import ancestors
from dengine.version import VERSION

SYSTEM_PREFIX = "/opt/dengine"  # install location for services, which cannot read home directories
PLAIN_PATH = re.compile(r"(/[\w.+-]+)+")  # a path that needs no quoting in a unit file
INSTALLED = f"{SYSTEM_PREFIX}/bin/dengine"
WHEEL = f"dengine-{VERSION}-cp*.whl"
HOMES = ("/home", "/root", "/run/user")  # hidden by ProtectHome=
TEMPORARY = ("/tmp", "/var/tmp")  # hidden by PrivateTmp=


def shell_command() -> str:
    """Return the shell command that runs this installation of dengine."""
    invoked_as = sys.argv[0]
    if os.path.basename(invoked_as) != "dengine":
        return f"{shlex.quote(sys.executable)} -m dengine"
    found = shutil.which("dengine")
    if found and os.path.samefile(found, invoked_as):
        return "dengine"
    return shlex.quote(os.path.abspath(invoked_as))


def for_service() -> str:
    """Return the executable for a unit: this one if other users can run it, otherwise INSTALLED."""
    executable = os.path.join(os.path.dirname(sys.executable), "dengine")
    is_accessible = all(map(is_world_accessible, (executable, sys.executable, sys.base_prefix)))
    return executable if is_accessible and PLAIN_PATH.fullmatch(executable) else INSTALLED


def is_world_accessible(path: str) -> bool:
    """Return whether every user can reach the path, which depends on all its parent directories."""
    real = os.path.realpath(path)
    if is_hidden(real) or not os.path.exists(real):
        return False
    return all(os.stat(each).st_mode & stat.S_IXOTH for each in ancestors(real) if each != "/")


def is_hidden(path: str, hidden: tuple[str, ...] = HOMES + TEMPORARY) -> bool:
    """Return whether the unit's sandbox hides the path from the service."""
    return f"{os.path.normpath(path)}/".startswith(tuple(f"{directory}/" for directory in hidden))


class Installation(NamedTuple):
    """How to install this dengine for a service. It is never fetched by name from an index."""

    before: dict[str, list[str]]  # steps on this machine
    files: list[str]  # to copy to other machines, as words for a shell
    commands: list[str]  # on each machine


def origin() -> str:
    """Return the path or URL from which pip installed dengine, or "" if that is unknown or gone."""
    try:
        found = json.loads(metadata.distribution("dengine").read_text("direct_url.json") or "{}")
    except metadata.PackageNotFoundError:
        return ""
    url: str = found.get("url", "")
    if vcs := found.get("vcs_info"):
        return f"{vcs['vcs']}+{url}@{vcs['commit_id']}"
    if not url.startswith("file:"):
        return url
    return path if os.path.exists(path := unquote(urlsplit(url).path)) else ""


def installation(program: str, *, is_local: bool) -> Installation:
    if program != INSTALLED or (is_local and os.path.exists(program)):
        return Installation({}, [], [])
    source = origin()
    before = {}
    files = []
    package = quoted = shlex.quote(source)
    if os.path.isfile(source) and not is_local:
        files = [quoted]
        package = shlex.quote(f"./{os.path.basename(source)}")
    elif not source or (not is_local and (os.path.isdir(source) or "+file:" in source)):
        files = [WHEEL]
        package = f"./{WHEEL}"
        checkout = quoted if os.path.isdir(source) else "CHECKOUT"
        before[f"Build a wheel from a checkout of dengine {VERSION}, for the machines' Python"] = [
            f"make -C {checkout} wheel && cp {checkout}/dist/{WHEEL} ."
        ]
    return Installation(
        before,
        files,
        [
            f"sudo python3 -m venv {SYSTEM_PREFIX}",
            f"sudo {SYSTEM_PREFIX}/bin/pip install {package}",
            # sudo keeps the user's umask if it is stricter, which could hide the files.
            f"sudo chmod -R a+rX {SYSTEM_PREFIX}",
        ],
    )
