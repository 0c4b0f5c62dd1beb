"""Admin requests to a node's health port: their options, and how failures map to errors.

They use urllib, as they need single attempts, redirects and path prefixes, which the client lacks.
"""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.client import BadStatusLine, HTTPException, HTTPResponse, IncompleteRead
from typing import TYPE_CHECKING, TypeGuard
from urllib.parse import urlsplit

import dengine
from dengine import errors
from dengine.cli.arguments import HEALTH, F, health_option, seconds_option
from dengine.client._auth import load_credentials
from dengine.client._connection import RAFT
from dengine.client._response import by_status, error_of, row_of
from dengine.client._urls import has_scheme, parts_of, split_endpoints

if TYPE_CHECKING:
    from ssl import SSLError

MAX_TIMEOUT_S = 1e6  # a socket's timeout overflows at 24 days on Windows
# Raised when a request was sent but its response is incomplete. An unsent request raises URLError.
INCOMPLETE = (ConnectionError, TimeoutError, BadStatusLine, IncompleteRead)
# Paths that users tend to copy along with the address, e.g. from a load balancer's health check.
PATHS = ("/health", "/ready", "/primary", "/replica", "/metrics", "/admin/status")
CHECK_FIRST = "the request may have succeeded, so check before retrying"
USE_HEALTH_PORT = "use its health port (http.health_port in its configuration)"


def health_options(
    timeout: float, timeout_help: str, note: str = "", *, default: str = HEALTH
) -> Callable[[F], F]:
    """Return a decorator that adds --health and --timeout. `note` extends the help of --health."""
    add_health = health_option(note, default)
    add_timeout = seconds_option("--timeout", timeout, timeout_help)
    return lambda command: add_health(add_timeout(command))


def urls_of(health: str) -> list[str]:
    """Return the base URL of each address in a comma-separated list."""
    urls = []
    for url in split_endpoints(health):
        url = url.rstrip("/")
        for path in PATHS:
            url = url.removesuffix(path)
        urls.append(url if has_scheme(url) else f"{scheme_of(url)}://{url}")
    return urls


def url_of(health: str) -> str:
    """Return the base URL of the first address in a comma-separated list."""
    if not (urls := urls_of(health)):
        raise errors.ConfigError("--health must list at least one node")
    return urls[0]


def scheme_of(address: str) -> str:
    """Return the scheme of an address that has none, by the rule of the clients."""
    try:
        _, host, _ = parts_of(address)
    except errors.ConfigError:  # the request reports what is wrong with it
        host = ""
    return load_credentials().scheme_for(host)


def send(url: str, timeout: float, method: str = "GET", body: object = None) -> HTTPResponse:
    """Send a request with this process's credentials and a JSON body. urllib errors propagate."""
    timeout = min(timeout, MAX_TIMEOUT_S)
    request = urllib.request.Request(url, method=method)
    if body is not None:
        request.data = json.dumps(body).encode()
        request.add_header("Content-Type", "application/json")
    credentials = load_credentials()
    if header := credentials.header.strip():
        request.add_unredirected_header(*header.split(": ", 1))
    handlers: list[urllib.request.BaseHandler] = [urllib.request.ProxyHandler({})]
    if request.type == "https":
        handlers.append(urllib.request.HTTPSHandler(context=credentials.context()))
    opener = urllib.request.build_opener(*handlers)
    response: HTTPResponse = opener.open(request, timeout=timeout)
    return response


@contextmanager
def open_response(
    target: str, timeout: float, method: str = "GET", body: object = None
) -> Iterator[HTTPResponse]:
    """Yield the node's response, or raise a dengine error. Any method but GET changes state."""
    where = urlsplit(target)
    url = f"{where.scheme}://{where.netloc}"
    try:
        with send(target, timeout, method, body) as response:
            yield response
    except urllib.error.HTTPError as error:
        with error:
            raise error_from(url, error, changes=method != "GET") from None
    except (urllib.error.URLError, ValueError, KeyError) as error:
        raise no_response(url, error) from None
    except (OSError, HTTPException) as error:
        is_incomplete = isinstance(error, INCOMPLETE) or is_tls_error(error)
        if isinstance(error, OSError) and not is_incomplete:
            raise  # from the caller's own files
        if is_from_raft_port(error):
            raise errors.RequestError(
                f"{url} is the Raft port of a node; {USE_HEALTH_PORT}"
            ) from None
        if method == "GET" or not is_incomplete:
            raise no_response(url, error) from None
        raise errors.OutcomeUnknownError(
            f"the response from {url} was lost: {failure_reason(error)}"
        )._advise(CHECK_FIRST) from None


@contextmanager
def changing(group: str) -> Iterator[None]:
    """Report Ctrl-C as an unknown outcome, since it does not cancel a change that was sent."""
    try:
        yield
    except KeyboardInterrupt:
        raise errors.OutcomeUnknownError(
            f"interrupted: the change may still take effect; check `dengine {group} list`"
        ) from None


def use_running_node(url: str) -> str:
    """Return the advice for a wrong address. It must not lead from TLS to plaintext."""
    scheme = "http" if url.lower().startswith("http://") else "https"
    return f"specify the health port of a running node as {scheme}://HOST:PORT"


def no_response(url: str, error: Exception) -> errors.UnavailableError:
    if isinstance(error, (json.JSONDecodeError, KeyError)):
        made = errors.UnavailableError(f"{url} responded, but is not a dengine node")
    else:
        made = errors.UnavailableError(f"no response from {url}: {failure_reason(error)}")
    is_explained = is_tls_error(getattr(error, "reason", error))
    return made if is_explained else made._advise(use_running_node(url))


def is_from_raft_port(error: Exception) -> bool:
    """Return whether the peer protocol's refusal arrived in place of a status line."""
    return isinstance(error, BadStatusLine) and RAFT.decode() in error.args[0]


def is_tls_error(reason: object) -> TypeGuard[SSLError]:
    """Recognize ssl.SSLError without importing ssl."""
    return isinstance(reason, OSError) and hasattr(reason, "library")


def failure_reason(error: Exception) -> str:
    """Return a short description of why a node could not be reached."""
    reason = getattr(error, "reason", error)
    if is_tls_error(reason):
        return dengine._system.tls_errors.explain_tls_error(reason, "--ca")
    return str(getattr(reason, "strerror", None) or reason)


def error_from(url: str, error: urllib.error.HTTPError, *, changes: bool) -> errors.Error:
    """Map an HTTP error response to a dengine error."""
    try:
        problem = json.loads(error.read())
        code = str(problem.get("code", ""))
        cause = str(problem.get("cause") or "")
        text = str(problem["detail"])
    except (ValueError, KeyError, TypeError, AttributeError, HTTPException):
        message = f"{url} returned status {error.code}, but not in the format of a dengine node"
        if error.code < 500:
            return errors.RequestError(message)._advise(use_running_node(url))
        if changes:  # a proxy may have forwarded the request
            return errors.OutcomeUnknownError(message)._advise(CHECK_FIRST)
        return errors.UnavailableError(message)._advise(use_running_node(url))
    if code == "not_found" and cause != "health_port":
        return errors.RequestError(f"{url} is the HTTP port of a node; {USE_HEALTH_PORT}")
    message = f"the node returned {error.code}: {text}"
    # A node without space counts as unavailable too, so that a command goes on to the next one.
    if error.code >= 500 and code != "outcome_unknown":
        return errors.UnavailableError(message)
    made = error_of(row_of(code, cause) or by_status(error.code), message)
    made.cause = cause
    return made
