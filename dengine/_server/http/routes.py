"""Which handler answers which path and method of a port. It does not know what the handlers do."""
from collections.abc import Callable, Coroutine, Mapping
from functools import partial

from dengine._core.http.response import Problem
from dengine._core.http.server import Reply
from dengine._server.http.admission import KNOWN, Admission
from dengine._server.http.handler import Answer, Handler, Request, refusal
from dengine._server.http.respond import respond

# By path, then by method; the handler of GET also answers HEAD. A path that ends with a slash
# stands for all below it that have no entry of their own. The method * stands for all others; where
# it is missing, they get a 405 that names those of the table.
Table = Mapping[str, Mapping[str, Handler]]
Respond = Callable[[Reply], Coroutine[None, None, None]]
# What a path answers to other methods than those it has.
WRONG_METHOD = {("GET",): Problem.METHOD_HEALTH, ("POST",): Problem.METHOD_ADMIN}


class Routes:
    """`find` is what an HttpServer asks for each request that compiled code does not serve."""

    def __init__(self, table: Table, missing: Problem | None = None,
                 admission: Admission | None = None, needed: int = KNOWN,
                 noted: Callable[[str, str, Handler], Handler] | None = None) -> None:
        self.table = table
        self.admission = admission  # None: whoever reaches the port may do everything
        self.needed = needed        # for a path that says nothing else
        self.noted = noted          # makes a handler one that notes who asked, refused or not
        self.missing = missing      # of a path without an entry; None: as compiled code has it

    def find(self, method: bytes, target: bytes,
             fields: list[tuple[bytes, bytes]]) -> Respond | None:
        """What answers a request with this head; None: compiled code does."""
        path, _, query = target.decode("latin-1").partition("?")
        handler = self.handler(method.decode(), path)
        if handler is None:
            return None
        if self.admission is not None:
            handler = self.admission.before(path, handler, self.needed)
        if self.noted is not None:
            handler = self.noted(method.decode(), path, handler)
        return partial(run, handler, method.decode(), path, query, fields)

    def handler(self, method: str, path: str) -> Handler | None:
        methods = self.table.get(path)
        while methods is None and "/" in path.strip("/"):       # the entry / is for itself only
            path = path[:path.rstrip("/").rfind("/") + 1]
            methods = self.table.get(path)
        if methods is None:
            return None if self.missing is None else always(self.missing)
        return (methods.get("GET" if method == "HEAD" else method) or methods.get("*")
                or always(wrong_method(methods)))


async def run(handler: Handler, method: str, path: str, query: str,
              fields: list[tuple[bytes, bytes]], reply: Reply) -> None:
    """Answers a request whose body has come too."""
    headers: dict[str, str] = {}
    for name, value in fields:
        key, text = name.decode("latin-1").lower(), value.decode("latin-1").strip()
        headers[key] = f"{headers[key]}, {text}" if key in headers else text
    await respond(handler, Request(method, path, query, headers, reply.body, reply.holder,
                                   reply.who, reply.peer), reply)


def always(answer: Answer | Problem) -> Handler:
    return lambda _: answer


def wrong_method(methods: Mapping[str, Handler]) -> Answer | Problem:
    names = tuple(sorted(methods))
    if names in WRONG_METHOD:
        return WRONG_METHOD[names]
    allowed = ", ".join(sorted({*names, "HEAD"} if "GET" in names else names))
    return refusal(f"This path takes {allowed}. Nothing was changed. Use one of them.",
                   "method_not_allowed", 405, {"Allow": allowed})
