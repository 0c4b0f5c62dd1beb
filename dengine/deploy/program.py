"""Works out how the user and a systemd service can invoke this installation of dengine."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import sys
from importlib import metadata
from urllib.parse import unquote, urlsplit

from dengine.version import VERSION

SYSTEM_PREFIX = "/opt/dengine"  # install location for services, which cannot read home directories
PLAIN_PATH = re.compile(r"(/[\w.+-]+)+")  # a path that needs no quoting in a unit file
INSTALLED = f"{SYSTEM_PREFIX}/bin/dengine"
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
    while real != "/":
        if not os.stat(real).st_mode & 0o001:
            return False
        real = os.path.dirname(real)
    return True


def is_hidden(path: str, hidden: tuple[str, ...] = HOMES + TEMPORARY) -> bool:
    """Return whether the unit's sandbox hides the path from the service."""
    return f"{os.path.normpath(path)}/".startswith(tuple(f"{directory}/" for directory in hidden))


def to_install(program: str, *, is_local: bool) -> str:
    """Return the path or requirement to pass to pip, or "" if no installation is needed."""
    if program != INSTALLED or (is_local and os.path.exists(program)):
        return ""
    try:
        origin = metadata.distribution("dengine").read_text("direct_url.json")
    except metadata.PackageNotFoundError:
        origin = None
    url = urlsplit(json.loads(origin)["url"]) if origin else None
    if url and url.scheme == "file" and os.path.exists(path := unquote(url.path)):
        return path
    return f"dengine=={VERSION}"


def files_to_copy(package: str) -> list[str]:
    """Return the files to copy to another machine in order to install the package there."""
    return [package] if os.path.isfile(package) else []


def install_commands(package: str, *, is_local: bool) -> list[str]:
    """Return the commands that install the package, here or on a machine it was copied to."""
    if not package:
        return []
    if not is_local and os.path.exists(package):
        package = (
            f"./{os.path.basename(package)}" if files_to_copy(package) else f"dengine=={VERSION}"
        )
    return [
        f"sudo python3 -m venv {SYSTEM_PREFIX}",
        f"sudo {SYSTEM_PREFIX}/bin/pip install {shlex.quote(package)}",
    ]
