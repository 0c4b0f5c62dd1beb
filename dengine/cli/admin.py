"""What commands ask of the health port of a node, and what comes of it: an answer, or an error that
says what to do. What the requests mean is known to those who send them."""
from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import BadStatusLine, HTTPException, HTTPResponse, IncompleteRead
from urllib.parse import urlsplit

from dengine import errors
from dengine.client import LONGEST_S
from dengine.client._auth import login
from dengine.client._connection import RAFT

# What a request ends with that was sent and has no whole answer; one not sent is a URLError.
LOST = (ConnectionError, TimeoutError, BadStatusLine, IncompleteRead)
# What people copy with the address, from a load balancer's checks, say.
PATHS = ("/health", "/ready", "/primary", "/replica", "/metrics", "/admin/status")
HEALTH_PORT = "nothing was changed; name its health port, http.health_port in its configuration"
ELSE = "; nothing was changed; name the health port of a node that runs, as http://HOST:PORT"


def url_of(health: str) -> str:
    """The first of those that are named, to which the path of a request can be added."""
    refuse_password(health)
    url = health.split(",")[0].strip().rstrip("/")
    url = url if "//" in url else "http://" + url
    for path in PATHS:
        url = url.removesuffix(path)
    return url


def refuse_password(url: str) -> None:
    """Raises ConfigError, which does not quote the password."""
    if "@" in url:
        raise errors.ConfigError(
            f"…@{url.rpartition('@')[2]}: the URL has a password, which would stand in logs: "
            "nothing was changed; leave it out, and give the token with --token-file or in "
            "$DENGINE_ACCESS_TOKEN")


def ask(request: urllib.request.Request | str, timeout: float) -> HTTPResponse:
    """With who this process is to the nodes. Raises what urllib does."""
    if isinstance(request, str):
        request = urllib.request.Request(request)
    known = login()
    if header := known.header.strip():
        request.add_unredirected_header(*header.split(": ", 1))
    handlers: list[urllib.request.BaseHandler] = [urllib.request.ProxyHandler({})]
    if request.type == "https":
        handlers.append(urllib.request.HTTPSHandler(context=known.context()))
    opener = urllib.request.build_opener(*handlers)
    answer: HTTPResponse = opener.open(request, timeout=min(timeout, LONGEST_S))
    return answer


@contextmanager
def opened(request: urllib.request.Request | str, timeout: float) -> Iterator[HTTPResponse]:
    """An answer of a node, or an error that says what to do; a Request is one that changes."""
    where = urlsplit(request if isinstance(request, str) else request.full_url)
    url = f"{where.scheme}://{where.netloc}"
    try:
        with ask(request, timeout) as answer:
            yield answer
    except urllib.error.HTTPError as error:
        with error:
            raise refusal(url, error, changes=not isinstance(request, str)) from None
    except LOST as error:
        if RAFT.decode() in str(error):
            raise errors.RequestError(f"{url} is the port on which a node hears the others (Raft): "
                                      f"{HEALTH_PORT}") from None
        if isinstance(request, str):
            raise no_answer(url, error) from None
        raise errors.OutcomeUnknownError(f"the answer of {url} was lost: {error}; it may have been "
                                         "done: look before you ask again") from None
    except (urllib.error.URLError, HTTPException, ValueError, KeyError) as error:
        raise no_answer(url, error) from None


def no_answer(url: str, error: Exception) -> errors.UnavailableError:
    if isinstance(error, (json.JSONDecodeError, KeyError)):
        return errors.UnavailableError(f"{url} answers, but is no node of dengine{ELSE}")
    return errors.UnavailableError(f"no answer from {url}: {why(error)}{ELSE}")


def why(error: Exception) -> str:
    """Of a node that was not reached."""
    reason = getattr(error, "reason", error)
    if isinstance(reason, OSError) and hasattr(reason, "library"):  # only TLS has that
        from dengine._system.tls_errors import explain_tls_error

        return explain_tls_error(reason)  # type: ignore[arg-type]
    return str(getattr(reason, "strerror", None) or reason)


def refusal(url: str, error: urllib.error.HTTPError, *, changes: bool) -> errors.Error:
    """What a status that is no success means."""
    try:
        problem = json.loads(error.read())
        code, text = str(problem.get("code", "")), str(problem["detail"])
    except (ValueError, KeyError, TypeError, AttributeError, HTTPException):
        said = f"{url} answers with status {error.code}, but not as a node of dengine does"
        if error.code < 500:
            return errors.RequestError(said + ELSE)
        if changes:  # a proxy may have passed it on
            return errors.OutcomeUnknownError(f"{said}; it may have been done: look before you ask "
                                              "again")
        return errors.UnavailableError(said + ELSE)
    if "/kv" in text:
        return errors.RequestError(f"{url} is the HTTP port of a node: {HEALTH_PORT}")
    kind = (errors.AccessError if error.code in (401, 403) else
            errors.OutcomeUnknownError if code == "outcome_unknown" else
            errors.UnavailableError if error.code >= 500 else errors.RequestError)
    return kind(f"the node says {error.code}: {text}")
