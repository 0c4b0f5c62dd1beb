"""Routing: maps a request's method and path to a handler."""

from collections.abc import Callable, Coroutine, Mapping
from functools import partial

from dengine._core.http.request import by_name
from dengine._core.http.response import Problem
from dengine._core.http.server import ResponseWriter
from dengine._server.http.admission import ANY_TOKEN, Admission
from dengine._server.http.handler import Handler, Request, Response, not_allowed
from dengine._server.http.respond import respond

# Handlers by path, then by method. The GET handler also serves HEAD. A path ending in a slash
# matches everything below it that has no entry of its own. The method * matches all other methods;
# without it, they get a 405 that lists the allowed ones.
Table = Mapping[str, Mapping[str, Handler]]
Respond = Callable[[ResponseWriter], Coroutine[None, None, None]]
Find = Callable[[bytes, bytes, list[tuple[bytes, bytes]]], Respond | None]  # see `Routes.find`
# Predefined 405 responses, by the methods that a path allows.
WRONG_METHOD = {("GET",): Problem.METHOD_HEALTH, ("POST",): Problem.METHOD_ADMIN}


class Routes:
    """A port's routes. HttpServer calls `find` for requests that compiled code does not serve."""

    def __init__(
        self,
        table: Table,
        missing: Problem | None = None,
        admission: Admission | None = None,
        audited: Callable[[str, str, Handler], Handler] | None = None,
    ) -> None:
        self.table = table
        # This admits requests that get 404 or 405. The table's handlers do their own admission.
        self.admission = admission
        self.audited = audited  # wraps a handler with audit logging
        self.missing = missing  # for unknown paths; None leaves them to compiled code

    def find(
        self, method: bytes, target: bytes, fields: list[tuple[bytes, bytes]]
    ) -> Respond | None:
        """Return the function that serves this request, or None to leave it to compiled code."""
        path, _, query = target.decode("latin-1").partition("?")
        handler = self.handler(name := method.decode(), path)
        if handler is None:
            return None
        if self.audited is not None:
            handler = self.audited(name, path, handler)
        return partial(run, handler, name, path, query, fields)

    def handler(self, method: str, path: str) -> Handler | None:
        methods = self.table.get(path)
        # The search stops before "/", because that path matches only itself.
        while methods is None and (at := path.rfind("/", 1, -1)) > 0:
            path = path[: at + 1]
            methods = self.table.get(path)
        if methods is None:
            return None if self.missing is None else self.refusal(constant(self.missing))
        return methods.get("GET" if method == "HEAD" else method) or self.refusal(
            methods.get("*") or constant(wrong_method(methods))
        )

    def refusal(self, handler: Handler) -> Handler:
        """Tell only known callers which paths and methods exist."""
        return self.admission.protect(ANY_TOKEN, handler, True) if self.admission else handler


def run(
    handler: Handler,
    method: str,
    path: str,
    query: str,
    fields: list[tuple[bytes, bytes]],
    writer: ResponseWriter,
) -> Coroutine[None, None, None]:
    """Build the Request, now that its body has arrived, and respond to it."""
    return respond(
        handler,
        Request(
            method,
            path,
            query,
            by_name(fields),
            writer.body,
            writer.caller,
            writer.current_caller,
            writer.peer,
            writer.secure,
        ),
        writer,
    )


def constant(response: Response | Problem) -> Handler:
    return lambda _: response


def wrong_method(methods: Mapping[str, Handler]) -> Response | Problem:
    names = tuple(sorted(methods))
    if names in WRONG_METHOD:
        return WRONG_METHOD[names]
    allowed = ", ".join(sorted({*names, "HEAD"} if "GET" in names else names))
    return not_allowed(allowed)
