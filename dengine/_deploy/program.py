"""How this installation of dengine is called: by the person who uses it now, and by a service.

It knows no node.
"""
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

FOR_ALL = "/opt/dengine"  # where a service finds it that may not read the homes of people
PLAIN = re.compile(r"(/[\w.+-]+)+")  # a path that a unit has as it is
INSTALLED = f"{FOR_ALL}/bin/dengine"
HOMES = ("/home", "/root", "/run/user")  # as ProtectHome= has them
TEMPORARY = ("/tmp", "/var/tmp")  # as PrivateTmp= has them


def typed() -> str:
    """What a person types here."""
    called = sys.argv[0]
    if os.path.basename(called) != "dengine":
        return f"{shlex.quote(sys.executable)} -m dengine"
    found = shutil.which("dengine")
    if found and os.path.samefile(found, called):
        return "dengine"
    return shlex.quote(os.path.abspath(called))


def for_service() -> str:
    """The absolute path for a unit: this program, if another user may run it."""
    beside = os.path.join(os.path.dirname(sys.executable), "dengine")
    everybody = all(is_open(path) for path in (beside, sys.executable, sys.base_prefix))
    return beside if everybody and PLAIN.fullmatch(beside) else INSTALLED


def is_open(path: str) -> bool:
    """May every user read it? Each folder on the way decides that."""
    real = os.path.realpath(path)
    if is_hidden(real) or not os.path.exists(real):
        return False
    while real != "/":
        if not os.stat(real).st_mode & 0o001:
            return False
        real = os.path.dirname(real)
    return True


def is_hidden(path: str, places: tuple[str, ...] = HOMES + TEMPORARY) -> bool:
    """Does the unit keep a service from seeing it?"""
    return f"{os.path.normpath(path)}/".startswith(tuple(f"{place}/" for place in places))


def to_install(program: str, *, here: bool) -> str:
    """What pip has to be given, a file or a name; "" if the program is there already."""
    if program != INSTALLED or (here and os.path.exists(program)):
        return ""
    try:
        origin = metadata.distribution("dengine").read_text("direct_url.json")
    except metadata.PackageNotFoundError:
        origin = None
    url = urlsplit(json.loads(origin)["url"]) if origin else None
    if url and url.scheme == "file" and os.path.exists(path := unquote(url.path)):
        return path
    return f"dengine=={VERSION}"


def carried(package: str) -> list[str]:
    """The file that has to be on another machine for pip."""
    return [package] if os.path.isfile(package) else []


def installing(package: str, *, here: bool) -> list[str]:
    """The commands, on this machine or on one to which the package was carried."""
    if not package:
        return []
    if not here and os.path.exists(package):
        package = f"./{os.path.basename(package)}" if carried(package) else f"dengine=={VERSION}"
    return [f"sudo python3 -m venv {FOR_ALL}",
            f"sudo {FOR_ALL}/bin/pip install {shlex.quote(package)}"]
