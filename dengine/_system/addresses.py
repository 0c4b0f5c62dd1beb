"""Removes the parts of an address that may be secret, before a message quotes it."""

import re

SCHEME = r"\s*[A-Za-z][A-Za-z0-9+.-]*:/+|"
HOST_AND_PORT = r"(?:\[[^\]/?#]*\]|[^:/?#;&=])*(?::[\d:]*(?![^/?#;&\s]))?(?:/+\s*$)?"
LOCAL = r"(?i)\s*(unix:|file:|[.~]|/(?!/))"
# A word of a message that has a user, a query or a fragment, without the punctuation after it.
WITH_SECRET = r"""(?<![^\s'"(])[^\s'"(]*(:/\S*[@?#]|:[^\s'"]*@|[?;]\w+=)[^\s'"]*(?<![:;,.)])"""


def shown_address(address: str) -> str:
    """Return the scheme, host and port of a URL, or a local path without its query."""
    found = re.fullmatch(f"(?s)({SCHEME})(?:(.*)@)?(.*)", address)
    assert found is not None
    scheme, user, rest = found.groups()
    if user and re.search("[/?#]", user):  # the @ may belong to a query, or these to a password
        return f"{scheme}…"
    public = re.match("[^?#;]*" if re.match(LOCAL, address) else HOST_AND_PORT, rest)
    assert public is not None
    if public.end() < len(rest):
        rest = f"{rest[: public.end() + 1]}…"
    return scheme + rest if user is None else f"{scheme}…@{rest}"


def with_shown_addresses(text: str) -> str:
    """Apply `shown_address` to the words of a text that may have a password or a token."""
    return re.sub(WITH_SECRET, lambda word: shown_address(word[0]), text)
