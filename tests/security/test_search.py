"""No log, error or message of a command repeats a secret in a value, key, argument or address."""

import asyncio
import enum
import json
import pickle
import re
import threading
from collections.abc import Iterator
from dataclasses import dataclass, make_dataclass
from datetime import datetime
from functools import partial
from itertools import product
from pathlib import Path
from typing import Annotated, Any, Literal
from uuid import UUID

import attrs
import click
import msgspec
import pydantic
import pytest
from apscheduler.job import Job
from apscheduler.schedulers.background import BackgroundScheduler

import dengine
from dengine.cli import root
from dengine.config._schema import FIELDS
from dengine.contrib import apscheduler, cachelib, django, flask_caching, huey, limits
from tests.cli.invoke import dengine as run
from tests.security.search import MARKER, Search
from tests.support.cluster import Cluster, eventually, free_ports, request

pytestmark = pytest.mark.long
KEY = f"sessions/{MARKER}"


# ------------------------------------------------------------------ types that refuse the marker
def refuse(value: object) -> Any:
    raise ValueError(f"not acceptable: {value}")


def ignore(value: object) -> None:
    pass


class Color(enum.Enum):
    RED = "red"


class Cat(pydantic.BaseModel):
    kind: Literal["cat"]


class Dog(pydantic.BaseModel):
    kind: Literal["dog"]


class Tagged(msgspec.Struct, tag_field="kind"):
    pass


@dataclass
class Checked:
    field: str

    def __post_init__(self) -> None:
        raise TypeError(f"not acceptable: {self.field}")


@dataclass
class Converted:
    field: str

    def __post_init__(self) -> None:
        int(self.field)


class Unwritable(pydantic.BaseModel):
    field: Annotated[str, pydantic.PlainSerializer(refuse)]


class Unpicklable:
    def __reduce__(self) -> Any:
        refuse(MARKER)

    def __repr__(self) -> str:
        return MARKER


class Unloadable:
    def __reduce__(self) -> Any:
        return int, (MARKER,)


def misfits() -> Iterator[tuple[Any, dict[str, object]]]:
    """Yield a type, and data that does not fit it because of its field `field`."""
    fields: list[tuple[Any, object]] = [
        *product([int, UUID, datetime, Color, Literal["a"], list[int]], [MARKER]),
        (dict[str, int], {MARKER: MARKER}),
        (dict[int, int], {MARKER: 1}),
        (Checked, {"field": MARKER}),
        (Converted, {"field": MARKER}),
        (Cat, {"other": MARKER}),
    ]
    for hint, value in fields:
        yield pydantic.create_model("Model", field=hint), {"field": value}
        yield make_dataclass("Record", [("field", hint)]), {"field": value}
        yield msgspec.defstruct("Struct", [("field", hint)]), {"field": value}
    yield msgspec.defstruct("Struct", [("field", Tagged)]), {"field": {"kind": MARKER}}
    for hint, value in [
        (Annotated[str, pydantic.AfterValidator(refuse)], MARKER),
        (Annotated[Cat | Dog, pydantic.Field(discriminator="kind")], {"kind": MARKER}),
        (pydantic.HttpUrl, MARKER),
    ]:
        yield pydantic.create_model("Model", field=hint), {"field": value}
    rules = attrs.validators
    for rule in (rules.instance_of(int), rules.in_(["a"]), rules.matches_re("a"), rules.lt("a")):
        yield attrs.make_class("Attrs", {"field": attrs.field(validator=rule)}), {"field": MARKER}


def unwritable() -> list[object]:
    values = [Unwritable(field=MARKER), Unpicklable(), f"{MARKER}\udc80", {MARKER: Unpicklable()}]
    return [*values, {MARKER: datetime.now()}, {(MARKER,): 1}]


# ----------------------------------------------------------------------- values, keys and arguments
def provoke_views(search: Search, db: Any) -> None:
    encoders = {"json": msgspec.json.encode, "msgpack": msgspec.msgpack.encode}
    for (kind, data), codec in product(misfits(), encoders):
        view = db.typed("sessions/", kind, codec=codec)
        db[KEY] = encoders[codec](data)
        for name, call in {
            "get": partial(view.get, MARKER),
            "put": partial(view.put, MARKER, data),
            "modify": partial(view.modify, MARKER, print),
            "items": partial(dict, view),
        }.items():
            search.fails(f"{name} of the misfit {kind.__annotations__} as {codec}", call)
    for codec in ("json", "msgpack", "pickle", "npy"):
        view = db.typed("sessions/", Any, codec=codec)
        for value in [*unwritable(), Unloadable()]:
            search.attempt(f"put of {type(value)} as {codec}", view.put, MARKER, value)
        for stored in (f"I{MARKER}\n", b"\xff" + MARKER.encode(), pickle.dumps(Unloadable())):
            db[KEY] = stored
            search.fails(f"get as {codec}", view.get, MARKER)
    search.fails("put of a table", db.typed("t/", dict[str, str]).put, "k", {MARKER: b"1"})


def raise_again(error: Exception) -> None:
    raise error


def provoke_mirrors(search: Search, db: Any) -> None:
    db[KEY] = json.dumps({"other": MARKER})
    with db.typed("sessions/", Cat).mirror() as mirror:
        search.attempt("error of a mirror", raise_again, mirror.error)
        assert not [*mirror.values()]
    with db.typed("sessions/", Cat).watch(previous=True, timeout=30) as watch:
        del db[KEY]
        assert not next(watch).previous
    called = threading.Event()

    def on_change(event: dengine.Event) -> None:
        try:
            {}[event.changes[0].key]
        except KeyError:
            refuse(event)
        finally:
            called.set()

    with db.mirror("sessions/", on_change=on_change):
        db[KEY] = MARKER
        assert called.wait(30)


def provoke_requests(search: Search, db: Any) -> None:
    put = {"key": KEY, "value": MARKER}
    for operations in (
        *(put, [put], [("put", KEY, MARKER)], [{"put": [KEY, MARKER]}], [{KEY: MARKER}]),
        *([{"put": {KEY: MARKER}}], [{"add": {"key": KEY, "by": MARKER}}]),
        *([{"key": KEY, "value": {"==": MARKER}}], [{"key": KEY, "exists": MARKER}]),
    ):
        search.attempt("compare", db.txn, operations)
        search.fails("then", db.txn, [], operations)
    db[KEY] = MARKER
    search.fails("add", db.add, KEY)
    for options in (
        {"if_revision": 0},
        {"if_revision": 10**9},
        {"fence": (KEY, 1)},
        {"fence": KEY},
    ):
        search.fails(f"put with {[*options]}", partial(db.put, KEY, MARKER, **options))
    for revisions in ([KEY], {KEY: 0}):
        assert "TypeError" not in search.fails("a batch", commit_batch, db, revisions)
    with db.lock(KEY):
        search.fails("a held lock", db.lock(KEY, timeout=0).__enter__)
    db[f"{KEY}/lock@{1:016x}"] = db[f"{KEY}/lock@other"] = MARKER
    search.fails("a blocked lock", db.lock(KEY, timeout=0.05).__enter__)
    del db[f"{KEY}/lock@other"]
    with db.lock(KEY):  # which deletes the key without a lease
        pass


def commit_batch(db: Any, revisions: object) -> None:
    with db.batch(if_revisions=revisions) as batch:
        batch.put(KEY, MARKER)


def provoke_caches(search: Search, db: Any) -> None:
    def memoized(cache: Any, kind: object, result: object) -> Any:
        def function(_: str) -> object:
            return result

        function.__annotations__["return"] = kind
        return cache.memoize(key=str)(function)

    cache = dengine.Cache(db)
    for kind, data in misfits():
        cache.set(KEY, data)
        assert memoized(cache, kind, data)(KEY) == data
    for value, codec in product(unwritable(), ("json", "pickle")):
        other = dengine.Cache(db, f"{codec}/", codec=codec)
        search.attempt(f"set of {type(value)}", other.set, KEY, value)
        other.delete(KEY)
        memoized(other, Any, value)(KEY)
        search.attempt(f"argument of {type(value)}", cache.memoize()(ignore), value)
    memoized(dengine.Cache(db, "small/", max_bytes=1000), str, MARKER * 100)(KEY)
    search.fails("a nameless function", cache.memoize(), partial(print, MARKER))


class Vault(dengine.Machine):
    def __init__(self) -> None:
        self.items: dict[str, object] = {}

    @dengine.command
    def take(self, name: str) -> None:
        del self.items[name]

    @dengine.command
    def check(self, name: str) -> None:
        refuse(name)

    @dengine.command
    def parse(self, name: str) -> None:
        Cat.model_validate({"kind": name})

    @dengine.command
    def give(self, name: str) -> Unwritable:
        return Unwritable(field=name)

    @dengine.command
    def keep(self, pet: Cat, color: Color) -> None:
        pass

    @dengine.query
    def find(self, name: str) -> object:
        return self.items[name]


class Unsavable(dengine.Machine):
    @dengine.command
    def change(self) -> None:
        self.name = MARKER

    def save(self) -> bytes:
        return refuse(self.name) if hasattr(self, "name") else b""

    def load(self, data: bytes) -> None:
        pass


def provoke_machine(search: Search, vault: Any) -> None:
    for name in ("take", "check", "parse", "give"):
        search.fails(name, getattr(vault, name), MARKER)
    search.fails("a wrong model", vault.keep, {"kind": MARKER}, "red")
    search.fails("a wrong enum", vault.keep, {"kind": "cat"}, MARKER)
    for value in unwritable():
        search.fails(f"an argument of {type(value)}", vault.keep, value, "red")


def provoke_edited_machines(search: Search, directory: Path) -> None:
    with dengine.open(directory / "unsavable", machines={"m": Unsavable()}) as store:
        store.machine("m").change()
        search.attempt("saving", store.snapshot)

    class Unreadable(Vault):
        def save(self) -> bytes:
            return json.dumps(self.items).encode()

        def load(self, data: bytes) -> None:
            self.items = {name: int(name) for name in json.loads(data)}

        @dengine.command
        def add(self, name: str) -> None:
            self.items[name] = 0

    with dengine.open(directory / "unreadable", machines={"m": Unreadable()}) as store:
        store.machine("m").add(MARKER)
    reopen = partial(dengine.open, directory / "unreadable", machines={"m": Unreadable()})
    search.fails("loading", reopen)


def provoke_frameworks(search: Search, directory: str) -> None:
    cache = cachelib.DengineCache(directory, max_bytes=1000)
    assert not cache.set(KEY, MARKER * 100)
    assert cache.set(KEY, Unloadable())
    assert cache.get(KEY) is None

    queue = huey.DengineHuey(url=directory)
    queue.storage.add_to_schedule(pickle.dumps(Unloadable()), datetime(2000, 1, 1))
    assert queue.read_schedule() == []

    jobs = apscheduler.DengineJobStore(directory)
    jobs.start(scheduler := BackgroundScheduler(), "default")
    job = scheduler.add_job(print, "date", [Unloadable()], id="job")
    options = {"misfire_grace_time": 1, "coalesce": False, "max_instances": 1}
    Job._modify(job, next_run_time=None, **options)
    jobs.add_job(job)
    assert jobs.get_all_jobs() == []
    for each in (cache, queue.storage, jobs):
        each.close()


# The log calls beside the application's data that are not provoked here, by what they do show.
# Provoke a new one above, or else add it to the right line.
UNPROVOKED = {
    "an error of the store or the system": """
        _api/leases/requests.py:send_renewal _api/leases/state.py:_forget_lost
        _api/leases/state.py:release_later _api/locks/__init__.py:_acquire
        _api/locks/__init__.py:_acquire _api/locks/__init__.py:lead _api/locks/tasks.py:lead
        _api/mirrors.py:_process _machines/async_runner.py:announce _machines/async_runner.py:finish
        _machines/saving.py:start _machines/sync_runner.py:log_state
        contrib/_backend.py:reopen_if_removed contrib/apscheduler.py:get_next_run_time
        contrib/apscheduler.py:lead contrib/django.py:_call_or contrib/django.py:_call_or
    """,
    "names of code, and numbers": """
        _machines/agreement.py:request_state _machines/divergence.py:report_cause
        _machines/divergence.py:report_unknown_cause _machines/runner.py:read_verdicts
        _machines/runner.py:undo_refusal _machines/runner.py:warn_slow
        _machines/serialization.py:warn_once _machines/state.py:execute cache/_keys.py:warn_unshared
        contrib/_backend.py:warn_once
    """,
    "an exception, as _system/reasons.py describes it": """
        _machines/agreement.py:send_state _machines/divergence.py:on_exit
        contrib/apscheduler.py:_record_run
    """,
}


def test_values_keys_and_arguments(tmp_path: Path) -> None:
    search = Search()
    with search.logs():
        with dengine.open(tmp_path / "db", strategy="MemFirst", machines={"v": Vault()}) as db:
            for provoke in (provoke_views, provoke_mirrors, provoke_requests, provoke_caches):
                provoke(search, db)
            provoke_machine(search, db.machine("v", Vault))
        provoke_edited_machines(search, tmp_path)
        provoke_frameworks(search, str(tmp_path / "frameworks"))
    search.check()
    for origin, text in search.outputs:
        assert "misfit" not in origin or re.search("field|__post_init__", text.splitlines()[-1])
    unprovoked = search.unprovoked("_api", "_machines", "_values", "cache", "client", "contrib")
    assert unprovoked == sorted(" ".join(UNPROVOKED.values()).split())


# --------------------------------------------------------------------------------- a running node
@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {
        "access": {"required": True},
        "etcd": {"port": free_ports(1)[0]},
        "machines": {"v": f"{__name__}:Vault"},
    }
    with Cluster(tmp_path_factory.mktemp("node"), n=1, settings=settings) as cluster:
        yield cluster


def test_requests_to_a_node(served: Any) -> None:
    search, node = Search(), served.nodes[1]
    token = (node.data / "admin.token").read_text().strip()
    url = f"http://127.0.0.1:{node.http}"
    with search.logs(), dengine.Client(url, token=token) as db:
        db[KEY] = MARKER
        provoke_requests(search, db)
        for vault in (db.machine("v", Vault), db.machine("v")):
            provoke_machine(search, vault)
            search.fails("find", vault.find, MARKER)
        search.attempt("a large value", db.put, KEY, MARKER * 200_000)
        db[KEY] = MARKER

        async def read() -> None:
            async with dengine.AsyncClient(url, token=token) as client:
                await client.typed("sessions/", Cat).get(MARKER)

        search.fails("an async get", asyncio.run, read())
        db.delete_range(start=KEY, end=f"{KEY}z")

    etcd = served.settings["etcd"]["port"]
    routes = [(node.http, path) for path in ("/kv", "/txn", "/leases", "/machines/v/keep")]
    bodies = [f'{{"value": {MARKER}}}', json.dumps([KEY]), json.dumps({"key": [KEY]})]
    bodies.append(json.dumps({"key": KEY, "value": MARKER, "ttl": MARKER, "lease": MARKER}))
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    for (port, path), body in product([*routes, (etcd, "/v3/kv/put")], bodies):
        answer = request(port, "POST", path, body.encode(), headers=headers)
        assert answer.status >= 400
        search.add(f"POST {path}", answer.body.decode())

    for key in (KEY, MARKER):
        result = run("get", key, "--endpoint", url, env={"DENGINE_ACCESS_TOKEN": token}, status=1)
        search.add("dengine get", result.output)
    eventually("the deletion is logged", lambda: "deleted" in node.log.read_text(), 30)
    for line in node.log.read_text().splitlines():
        search.add("the node's log", line)
    search.check()


# -------------------------------------------------------------------------------------- addresses
def urls(host: str) -> list[str]:
    return [f"http://web:{MARKER}@{host}", f"http://{host}?token={MARKER}"]


def addresses(host: str) -> list[str]:
    """Return addresses with a secret. None of them leads anywhere but to `host`."""
    forms = [
        *("{}?token=%s", "{}/?%s", "{}#%s", "{}?token=a@%s", "{}?token=a,/%s", "{};token=%s"),
        *("web:%s@{}", "%s@{}", "web:%s,a@{}", "web:a?%s=b@{}", "web:%s/a@{}", "{0},web:%s@{0}"),
    ]
    rests = [form.format(host) % MARKER for form in forms]
    schemes = ("http://", "HTTPS://", "redis://", "file://", "unix://", " http://")
    others = [f"{each}?token={MARKER}" for each in (host, "unix:socket", "file:data")]
    return [scheme + rest for scheme in schemes for rest in rests] + others


def test_addresses_in_python(closed: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def awaited(call: Any, *arguments: object, **named: object) -> None:
        async def main() -> None:
            async with call(*arguments, **named) as db:
                await db.get("k")

        asyncio.run(main())

    entries = {
        "Client": lambda url: dengine.Client(url, timeout=0.01).get("k"),
        "Client of a list": lambda url: dengine.Client([closed, url], timeout=0.01).get("k"),
        "AsyncClient": partial(awaited, dengine.AsyncClient, timeout=0.01),
        "connect": dengine.connect,
        "connect with bytes": lambda url: dengine.connect(url.encode()),
        "connect_async": partial(awaited, dengine.connect_async),
        "open": dengine.open,
        "open, shared": partial(dengine.open, shared=True),
        "open, read-only": partial(dengine.open, readonly=True),
        "Engine": partial(awaited, dengine.Engine.open),
        "config.load": dengine.config.load,
        "config.loads": lambda url: dengine.config.loads(f"address = {url}", "file"),
        "django": lambda url: django.DengineCache(url, {}).get("k"),
        "cachelib": lambda url: cachelib.DengineCache(url).get("k"),
        "flask": lambda url: flask_caching.DengineCache(url).get("k"),
        "huey": lambda url: huey.DengineHuey(url=url).pending_count(),
        "limits": lambda url: limits.DengineStorage(f"dengine+{url}").get("k"),
        "apscheduler": lambda url: apscheduler.DengineJobStore(url).get_all_jobs(),
    }
    monkeypatch.chdir(tmp_path)
    search, host = Search(), closed.removeprefix("http://")
    with search.logs():
        for (name, entry), address in product(entries.items(), addresses(host)):
            if address[0] != " " or name.startswith(("Client", "connect")):  # or it is a directory
                search.fails(f"{name} of {address.replace(MARKER, 'S')}", entry, address)
        for address in (f"http://{host}/{MARKER}", f"http://{host.partition(':')[0]}:{MARKER}"):
            search.fails("Client", dengine.Client, address)
        for setting, url in product(FIELDS, urls(host)):
            search.attempt(
                setting, partial(dengine.config.single, "data", overrides={setting: url})
            )
        for url in urls(host):
            members = {"cluster.initial_cluster": [{"id": 1, "address": url}]}
            search.fails("a member", partial(dengine.config.single, "data", overrides=members))
    search.check()


def commands(command: click.Command, *words: str) -> Iterator[tuple[list[str], click.Command]]:
    if not isinstance(command, click.Group):
        yield [*words], command
        return
    for name in command.list_commands(context := click.Context(command)):
        yield from commands(command.get_command(context, name), *words, name)


def test_addresses_in_commands(
    served: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each parameter of each command gets a URL. The node refuses all requests for their token."""
    search, node = Search(), served.nodes[1]
    host = f"127.0.0.1:{node.http}"
    variables = {"DENGINE_ENDPOINT": host, "DENGINE_HEALTH": f"127.0.0.1:{node.health}"}
    monkeypatch.chdir(tmp_path)

    def attempt(*words: object, **more: str) -> None:
        result = run(*words, env=variables | more)
        if result.exit_code:
            search.add(" ".join(map(str, [*more, *words])).replace(MARKER, "S"), result.output)

    for words, command in commands(root):
        for chosen in command.params:
            if getattr(chosen, "is_flag", False):
                continue
            is_address = chosen.name in ("endpoint", "health", "source")
            for address in addresses(host) if is_address and words[0] in THOROUGH else urls(host):
                attempt(*words, *arguments(command, chosen, address, node.config))
                if isinstance(chosen.envvar, str):
                    others = arguments(command, None, "", node.config)
                    attempt(*words, *others, **{chosen.envvar: address})
    for url in urls(host):
        attempt(url)
        attempt("version", url)
        attempt("config", "check", node.config, DENGINE__CLUSTER__LISTEN_ADDRESS=url)
    search.check()


THOROUGH = ("get", "status", "snapshot", "backup")  # each parses its address in another place


def arguments(command: click.Command, chosen: object, address: str, config: Path) -> list[str]:
    """Return the address for the chosen parameter, and something for each that is needed."""
    # No node can start from the configuration of a running one.
    plain = {"files": "missing.toml", "file": str(config) if command.name == "serve" else "1"}
    options, positional = [], []
    for each in command.params:
        is_needed = each.required or isinstance(each, click.Argument)
        if each is chosen or is_needed:
            value = address if each is chosen else plain.get(each.name, "1")
            if isinstance(each, click.Argument):
                positional.append(value)
            else:
                options += [each.opts[0], *[value] * each.nargs]
        elif each.name == "timeout":  # some commands would look for a leader until then
            options += ["--timeout", "0.1"]
    return options + positional
