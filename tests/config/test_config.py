"""Loading configurations. An error is one line with the source, key, value and fix."""

import logging
import tomllib
from pathlib import Path

import msgspec
import pytest

from dengine import config
from dengine._node import datadir
from dengine.config import _schema
from dengine.config._load import checked
from dengine.config._schema import show
from dengine.errors import ConfigError

ROOT = Path(__file__).resolve().parents[2]
FILE = """
[cluster]
node_id = 1
initial_cluster = [
  { id = 1, address = "127.0.0.1:9081" },
  { id = 2, address = "127.0.0.1:9082" },
]
db_root_dir = "./db/n1"
"""
MEMBERS = "cluster.initial_cluster"
BATCH = {"Batch": {"threshold": 100, "interval_ms": 20}}


def error_of(text: str = "", file: str = FILE, **sources: dict[str, object]) -> str:
    with pytest.raises(ConfigError) as e:
        config.loads(file + text, "n1.toml", **sources)
    message = str(e.value)
    assert "\n" not in message
    return message


def test_defaults_are_those_of_the_library():
    c = config.loads(FILE, "n1.toml")
    assert c.raft.persistence.strategy == "DiskFirst"
    assert c.raft.persistence.batch is None
    assert c.raft.read_consistency.default_policy == "LinearizableRead"
    assert c.cluster.listen_address == c.cluster.me.address == "127.0.0.1:9081"
    assert [m.id for m in c.cluster.peers] == [2]


@pytest.mark.parametrize("n", [1, 2, 3, 4, 5])
def test_shipped_files(n):
    c = config.load(ROOT / "config" / f"n{n}", environ={})
    assert (c.cluster.node_id, c.http.port, c.http.health_port) == (n, 8080 + n, 10000 + n)
    assert c.cluster.listen_address == f"127.0.0.1:{9080 + n}"
    assert c.raft.persistence.strategy == "MemFirst"
    assert c.raft.persistence.batch == _schema.Batch(threshold=100, interval_ms=20)
    assert c.raft.persistence.max_unflushed_ms == 200
    assert c.raft.read_consistency.default_policy == "LeaseRead"
    assert c.raft.read_consistency.lease_duration_ms == 500
    assert len(c.cluster.initial_cluster) == (3 if n <= 3 else 4)


def test_shipped_single_node_has_the_defaults():
    c = config.load(ROOT / "config" / "single", environ={})
    assert (c.http.port, c.http.health_port) == (8081, 10001)
    assert c.raft == config.single("data").raft


def test_toml_suffix_is_optional(tmp_path):
    (tmp_path / "a.b.toml").write_text(FILE)
    assert config.load(tmp_path / "a.b", environ={}) == config.loads(FILE, "")


def test_overrides_beat_environment_which_beats_file():
    file = FILE + "[http]\nport = 1001\nhealth_port = 1002\nmax_headers = 11"
    environ = {"DENGINE__HTTP__PORT": "2001", "DENGINE__HTTP__HEALTH_PORT": "2002", "HOME": "/"}
    c = config.loads(file, "n1.toml", {"http.port": 3001, "http.host": None}, environ)
    assert (c.http.port, c.http.health_port, c.http.max_headers) == (3001, 2002, 11)
    assert c.http.host == "127.0.0.1"


def test_environment_values_are_parsed_as_toml():
    environ = {
        "DENGINE__CLUSTER__NAME": "7",
        "DENGINE__RAFT__PERSISTENCE__STRATEGY": "MemFirst",
        "DENGINE__RAFT__PERSISTENCE__FLUSH_POLICY": as_toml(BATCH),
    }
    c = config.loads(FILE, "n1.toml", {}, environ)
    assert c.cluster.name == "7"
    assert c.raft.persistence.batch == _schema.Batch(threshold=100, interval_ms=20)


def as_toml(value: object) -> str:
    text = show(value)
    assert tomllib.loads(f"v = {text}")["v"] == value
    return text


def test_single_node_configuration():
    c = config.single(Path("data"), overrides={"log.segment_bytes": 1 << 20})
    assert c.cluster.db_root_dir == "data"
    assert not c.cluster.peers
    assert c.raft.persistence.strategy == "DiskFirst"
    assert c.log.segment_bytes == 1 << 20
    assert config.single("d", strategy="MemFirst").raft.persistence.batch.interval_ms == 20
    immediate = config.single("d", strategy="MemFirst", flush_policy="Immediate")
    assert immediate.raft.persistence.batch is None
    assert config.single("d", strategy="MemFirst", flush_policy=BATCH).raft.persistence.batch
    with pytest.raises(ConfigError, match="DiskFirst always syncs immediately"):
        config.single("d", flush_policy=BATCH)


def test_status_two_is_accepted_with_one_warning(caplog):
    file = FILE.replace('9081"', '9081", status = 2').replace('9082"', '9082", status = 2')
    with caplog.at_level(logging.WARNING, "dengine"):
        config.loads(file, "n1.toml")
    assert [r.getMessage() for r in caplog.records] == ["n1.toml: status = 2 is read as 3 (active)"]


# ---------------------------------------------------------------------------------- lenient parsing
GOOD = FILE.replace('"./db/n1"', '"./db/n1"  # ü')


@pytest.mark.parametrize(
    "data",
    [
        b"\xef\xbb\xbf" + GOOD.encode(),
        GOOD.replace("\n", "\r\n").encode(),
        GOOD.replace("\n", "\r").encode(),
        GOOD.replace("[cluster]", "[CLUSTER]").encode(),
        GOOD.replace("node_id", "Node-ID").replace("{ id", "{ ID").encode(),
        GOOD.replace("node_id = 1", 'node_id = "1"').encode(),
        GOOD.replace("{ id = 1, ", "{  # }\n  id = 1,\n\n  ")
        .replace('9081" }', '9081",\n}')
        .encode(),
    ],
    ids=["bom", "windows", "mac", "section", "keys", "quotes", "table"],
)
def test_variations_in_encoding_case_and_quoting_are_accepted(tmp_path, data):
    (tmp_path / "n1.toml").write_bytes(data)
    assert config.load(tmp_path / "n1", environ={}) == config.loads(FILE, "")


def test_values_are_case_insensitive():
    text = (
        "[raft.persistence]\nstrategy = 'memfirst'\n"
        "flush_policy = { batch = { Threshold = 5, interval_ms = 9 } }\n"
        "[raft.read_consistency]\ndefault_policy = 'leaseread'"
    )
    c = config.loads(FILE + text, "n1.toml")
    assert c.raft.persistence.strategy == "MemFirst"
    assert c.raft.persistence.batch == _schema.Batch(threshold=5, interval_ms=9)
    assert c.raft.read_consistency.default_policy == "LeaseRead"
    for twice in ("[http]\nport = 1\nPORT = 2", "[HTTP]\nPORT = 1\n[http]\nport = 2"):
        assert "PORT: did you mean http.port? That key is already set" in error_of(twice)


def test_every_choice_is_case_insensitive():
    tls = "[tls]\ncertificate = 'c'\nauthority = 'a'\nclient_certificates = 'required'"
    assert config.loads(FILE + tls, "n1.toml").tls.client_certificates == "Required"
    assert config.loads(FILE + "[log]\nmmap = 'NEVER'", "n1.toml").log.mmap == "Never"


@pytest.mark.parametrize("name", ["required", "OPTIONAL"])
def test_a_machine_may_be_named_like_a_choice(name):
    environ = {"DENGINE__MACHINES": f'{{"{name}": "mm:C"}}'}
    assert config.loads(FILE, "n1.toml", {}, environ).machines == {name: "mm:C"}


def test_variations_in_environment_values_are_accepted(caplog):
    members = '[{"id": 1, "address": "127.0.0.1:9081"}, {"id": 2, "address": "127.0.0.1:9082"}]'
    environ = {
        "DENGINE__CLUSTER__INITIAL_CLUSTER": f" {members}\n",
        "DENGINE__HTTP__HOST": "",
        "DENGINE__HTTP__PORT": '"8085"',
        "DENGINE__HTTP__HEALTH_PORT": " 9001 ",
        "DENGINE__CLUSTER__NAME": "'7'",
        "DENGINE__RAFT__PERSISTENCE__STRATEGY": "memfirst",
        "DENGINE__RAFT__PERSISTENCE__FLUSH_POLICY": '{"Batch": {"threshold": 5, "interval_ms": 9}}',
        "DENGINE_HTTP_PORT": "1",
    }
    c = config.loads(FILE, "n1.toml", {}, environ)
    assert len(c.cluster.initial_cluster) == 2
    assert (c.http.host, c.http.port, c.http.health_port) == ("127.0.0.1", 8085, 9001)
    assert c.cluster.name == "7"
    assert c.raft.persistence.batch == _schema.Batch(threshold=5, interval_ms=9)
    [warning] = [r.getMessage() for r in caplog.records]
    assert "$DENGINE_HTTP_PORT is ignored" in warning
    assert "DENGINE__HTTP__PORT" in warning


def test_boolean_in_the_environment_may_be_capitalized():
    for text, value in (("True", True), ("FALSE", False)):
        c = config.loads(FILE, "n1.toml", {}, {"DENGINE__ACCESS__REQUIRED": text})
        assert c.access.required is value


def test_variable_with_one_underscore_missing_is_reported(caplog):
    config.loads(FILE, "n1.toml", {}, {"DENGINE_ACCESS__REQUIRED": "true"})
    assert "use DENGINE__ACCESS__REQUIRED" in caplog.text


def test_tilde_expands_to_the_home_directory(monkeypatch):
    monkeypatch.setenv("HOME", "/home/me")
    c = config.loads(FILE.replace("./db/n1", "~/db"), "n1.toml")
    assert c.cluster.db_root_dir == "/home/me/db"


def test_configuration_built_in_code_is_validated():
    members = [config.Member(id=i, address=f"127.0.0.1:908{i}") for i in (1, 2)]
    built = config.Config(
        cluster=config.Cluster(node_id=1, initial_cluster=members, db_root_dir=Path("db/n1"))
    )
    assert checked(built) == config.loads(FILE.replace("./db", "db"), "")
    for wrong, why in (
        ({"http": config.Http(port=10001)}, "http.port = 10001"),
        ({"http": config.Http(port="x")}, 'Config: http.port = "x": expected an integer'),
        (
            {"cluster": config.Cluster(node_id=3, initial_cluster=members, db_root_dir="d")},
            "add this node there",
        ),
    ):
        with pytest.raises(ConfigError, match=why):
            checked(msgspec.structs.replace(built, **wrong))


@pytest.mark.parametrize(
    ("old", "new", "why"),
    [
        ('"./db/n1"', "\u201c./db/n1\u201d", r"line 8, column 15); correct 'db_root_dir = \u201c."),
        ("node_id =", "node_id\u00a0=", r"line 3, column 8); correct 'node_id\xa0= 1'"),
        ("node_id =", "node_id:", "Expected '=' after a key"),
        ("\n[cluster]", "```toml\n[cluster]", "line 1, column 1); correct '```toml'"),
        ('"./db/n1"', "./db/n1", "correct 'db_root_dir = ./db/n1'"),
        ('"./db/n1"', '"C:\\data"', "Unescaped '\\' in a string (at line 8"),
        ("{ id = 2", "{ id =\n2", "line 6, column 9); correct '  { id ='"),
        ('"./db/n1"', "[", "at end of document"),
        ('"./db/n1"', "x" * 100_000, "correct 'db_root_dir = xxx"),
        ('"./db/n1"', "[" * 100_000, "nested more than"),
        ('"./db/n1"', "1" * 100_000, "Exceeds the limit"),
        ("node_id", "a." * 100_000 + "a", "key has more than"),
    ],
    ids=lambda text: text[:20],
)
def test_syntax_error_shows_the_line(old, new, why):
    message = error_of(file=FILE.replace(old, new))
    assert message.startswith("n1.toml: invalid TOML: ")
    assert why in message
    assert len(message) < 400


# ------------------------------------------------------------------------------------------- errors
@pytest.mark.parametrize(("text", "parts"), [
    ("[http]\nprot = 1", ["n1.toml", "http.prot", "1", "unknown", "http.port"]),
    ("listen_adress = 1", ["cluster.listen_adress", "cluster.listen_address"]),
    ("[raft.election]\nheartbeat_ms = 5", ["did you mean raft.replication.heartbeat_ms?"]),
    ("[tls]\ncert = 'x'", ["n1.toml: tls", "unknown", "remove it"]),
    ("[auth]", ["n1.toml: auth", "unknown"]),
    ("[raft.snapshot]\nx = 1", ["n1.toml: raft.snapshot", "unknown"]),
    ("[http]\nport = 99999", ["http.port = 99999: must be at most 65535", "1 to 65535"]),
    ("[http]\nport = 'eight'", ['http.port = "eight"', "an integer, got a string", "to 65535"]),
    ("[http]\nport = true", ["http.port = true"]),
    ("[raft]\npersistence = 3", ["raft.persistence = 3", "[raft.persistence]"]),
    ("[raft.persistence]\nstrategy = 'disk'", ["invalid choice 'disk'", '"MemFirst"']),
    ("[raft.persistence]\nflush_policy = 'Batch'", ["flush_policy", '"Batch"', "threshold = 100"]),
    ("[raft.persistence]\nflush_policy = { Batch = { thresold = 1, interval_ms = 20 } }",
     ["raft.persistence.flush_policy.Batch", "did you mean threshold?"]),
    ("[raft.persistence]\nflush_policy = { Batch = { threshold = 0, interval_ms = 20 } }",
     ["raft.persistence.flush_policy.Batch.threshold = 0: must be at least 1"]),
    ("[limits]\nkey_bytes = 4097", ["limits.key_bytes = 4097", "1 to 4096"]),
    ("[limits]\nvalue_bytes = 16777217", ["limits.value_bytes = 16777217", "1 to 16777216"]),
    ("[log]\nsegment_bytes = 1000", ["log.segment_bytes = 1000", "1048576"]),
    ("[http\n", ["n1.toml: invalid TOML", "line 9"]),
])  # fmt: skip
def test_wrong_key_or_value(text, parts):
    message = error_of(text)
    assert message.startswith("n1.toml: ")
    assert [p for p in parts if p not in message] == []


@pytest.mark.parametrize(("key", "value", "parts"), [
    ("cluster.node_id", 3, ["cluster.initial_cluster", "add this node"]),
    ("cluster.listen_address", "127.0.0.1:9082", ["--listen-address", "of another node"]),
    ("cluster.listen_address", "127.0.0.1:9083", ["127.0.0.1:9081", "on every node"]),
    ("cluster.listen_address", "0.0.0.0:70000", ["1 to 65535"]),
    ("cluster.listen_address", "0.0.0.0", ['"0.0.0.0"', "has no port", "use host:port"]),
    ("cluster.listen_address", "http://a:1", ["is a URL", "use host:port"]),
    ("cluster.listen_address", "::1:9081", ["needs brackets, as in [::1]:9081"]),
    ("cluster.listen_address", "a b:1", ["must not contain a space"]),
    ("cluster.listen_address", "0.0.0.0:8081", ["http.port = 8081"]),
    ("cluster.listen_address", "0.0.0.0:10001", ["http.health_port = 10001"]),
    ("cluster.initial_cluster", [], ["must not be empty"]),
    ("cluster.initial_cluster", [{"id": 1, "address": "a:1"}] * 99, ["has more than"]),
    ("cluster.name", "a b", ['cluster.name = "a b"', "must not contain a space", "64 letters"]),
    ("cluster.name", "a" * 65, ["has 65 characters"]),
    ("http.host", "0.0.0.0:8081", ["must not include a port; set http.port instead"]),
    ("http.host", "[::]", ["must not contain [, ]", "without port or brackets"]),
    ("cluster.db_root_dir", "", ['cluster.db_root_dir = ""']),
    ("http.idempotency_retention_ms", 19_999, ["20000 to"]),
    ("limits.idempotency_bytes", 2**21 * 80 - 1, ["167772160 to"]),
    ("http.request_timeout_ms", 13_751, ["retention_ms = 55000", "at least four times"]),
    ("http.port", 10001, ["--port", "http.health_port = 10001", "change one"]),
    ("raft.persistence.flush_policy", BATCH, ['strategy = "DiskFirst"', '"MemFirst"']),
    ("raft.read_consistency.lease_duration_ms", 541, ["at most 0.9 of", "min_ms = 600"]),
    ("raft.read_consistency.lease_duration_ms", 100, ["heartbeat_ms = 100"]),
    ("raft.election.election_timeout_max_ms", 600, ["override", "less than"]),
    ("raft.replication.heartbeat_ms", 201, ["at most a third of"]),
    ("raft.replication.reconnect_min_ms", 501, ["reconnect_max_ms = 500"]),
    ("http.max_body_bytes", 1 << 19, ["limits.value_bytes = 1048576"]),
    ("limits.waiting_bytes", 1 << 20, ["at least twice limits.value_bytes"]),
    ("log.segment_bytes", (1 << 20) + 1, ["a power of two"]),
    ("http.prt", 1, ["did you mean http.port?"]),
])  # fmt: skip
def test_invalid_or_conflicting_override(key, value, parts):
    message = error_of(overrides={key: value})
    assert [p for p in [key, *parts] if p not in message] == []


def test_max_unflushed_must_cover_two_flush_intervals():
    overrides = {"raft.persistence.strategy": "MemFirst", "raft.persistence.flush_policy": BATCH,
                 "raft.persistence.max_unflushed_ms": 39}  # fmt: skip
    assert "at least two intervals" in error_of(overrides=overrides)


@pytest.mark.parametrize(("old", "new", "parts"), [
    ("id = 2", "id = 1", ["duplicate IDs"]),
    ("9082", "9081", ["duplicate addresses"]),
    ("9082", "0", ["must use ports from 1 to 65535"]),
    ("id = 2", "role = 2, id = 2", [f"{MEMBERS}[1].role = 2"]),
    ("id = 2", "rol = 1, id = 2", [f"{MEMBERS}[1]", "did you mean role?"]),
    ("127.0.0.1:9082", "nowhere", [f'{MEMBERS}[1].address = "nowhere"']),
    ("id = 2, ", "", [f"{MEMBERS}[1]", "missing key id"]),
    ("node_id = 1", "", ["cluster.node_id is missing"]),
])  # fmt: skip
def test_wrong_members(old, new, parts):
    assert old in FILE
    message = error_of(file=FILE.replace(old, new))
    assert [p for p in [MEMBERS.split(".")[0], *parts] if p not in message] == []


def test_listen_address_on_another_host_may_use_another_port():
    c = config.loads(FILE, "n1.toml", {"cluster.listen_address": "0.0.0.0:7000"})
    assert c.cluster.listen_address == "0.0.0.0:7000"


def test_error_names_the_environment_variable():
    message = error_of(environ={"DENGINE__HTTP__PORT": "x"})
    assert message.startswith('$DENGINE__HTTP__PORT: http.port = "x": ')
    message = error_of(environ={"DENGINE__HTTP__PROT": "1"})
    assert message.startswith("$DENGINE__HTTP__PROT: ")
    assert "did you mean http.port?" in message


def test_unreadable_file(tmp_path):
    (tmp_path / "cut.toml").write_bytes(FILE.encode("utf-16")[:-1])
    (tmp_path / "sqlite.toml").write_bytes(b"SQLite format 3\0\x10\0")
    (tmp_path / "bytes.toml").write_bytes(b"\n\xff")
    (tmp_path / "large.toml").write_text("#" * (5 << 20))
    for path, reason in (
        (tmp_path / "none", "No such file"),
        (tmp_path / "cut", "line 1 is not UTF-8"),
        (tmp_path / "sqlite", "line 1 is not UTF-8.* or specify a .toml file"),
        (tmp_path / "bytes", "line 2 is not UTF-8.*; save it as UTF-8"),
        (tmp_path / "large", "larger than 4 MiB"),
    ):
        with pytest.raises(ConfigError, match=reason) as e:
            config.load(path, environ={})
        assert f"{path}.toml" in str(e.value)


def test_directory_instead_of_a_file_is_refused(tmp_path):
    (tmp_path / "n1.toml").write_text(FILE)
    with pytest.raises(ConfigError, match=r"is a directory; specify a .toml file, such as .*n1"):
        config.load(tmp_path, environ={})


# ------------------------------------------------------------------------------ the reference
def test_every_key_has_a_description_and_a_valid_default():
    for path, field in _schema.FIELDS.items():
        assert field.meta.description, path
        if field.default is not msgspec.NODEFAULT and not field.extra("default"):
            msgspec.convert(field.default, field.type)


def test_setup_of_passes_every_setting_to_the_core(monkeypatch):
    """A field with a default would otherwise ignore its setting without any error."""
    not_settings = {"shrink_bytes", "shrink_us", "progress", "repair"}
    not_settings |= {"seed", "nonce", "jump"}
    fields = {*datadir.Setup.__annotations__}
    monkeypatch.setattr(datadir, "Setup", dict)
    missing = fields - not_settings - datadir.setup_of(config.single("data")).keys()
    assert not missing, f"pass {missing} in setup_of, in dengine/_node/datadir.py"


def test_split_address():
    assert config.split_address("a-b.c:1") == ("a-b.c", 1)
    assert config.split_address("[::1]:9081") == ("::1", 9081)


TLS = '[tls]\ncertificate = "n.crt"\nauthority = "ca.crt"\n'


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ('[tls]\nclient_certificates = "Required"', "tls.client_certificates"),
        ('[tls]\nclient_authority = "ca.crt"', "tls.client_authority"),
        ('[tls]\nkey = "n.key"', "tls.key"),
        ('[tls]\npeer_certificate = "n.crt"', "tls.peer_certificate"),
        ("[tls]\nmixed = true", "tls.mixed"),
        (TLS + 'peer_key = "n.key"', "tls.peer_key"),
        (TLS + 'mixed = true\nclient_certificates = "Required"', "tls.client_certificates"),
    ],
)
def test_conflicting_security_settings(text, key):
    assert error_of(text).startswith(f"n1.toml: {key} = ")


def test_variable_that_names_a_section_is_refused():
    assert "is a section; set one of its keys, such as DENGINE__HTTP__HOST" in error_of(
        environ={"DENGINE__HTTP": "x"}
    )


@pytest.mark.parametrize(
    "text",
    [
        r'name = "a\u0000b"',
        r'"a\u0000b" = 1',
        '[tls]\nkey = "a\\u0000b"',
        '[machines]\nm = "a\\u0000b:C"',
    ],
)
def test_control_characters_are_escaped(text):
    message = error_of(text)
    assert message.isprintable()
    assert r"a\u0000b" in message


def test_join_gives_each_node_of_a_shared_file_role_4():
    for node, roles in ((1, [4, 1]), (2, [1, 4])):
        c = config.loads(FILE + "join = true", "node.toml", {"cluster.node_id": node})
        assert [m.role for m in checked(c).cluster.initial_cluster] == roles
    assert config.single("db", overrides={"cluster.join": True}).cluster.me.role == 4


def test_settings_of_d_engine(caplog):
    loaded = config.loads(
        '[cluster]\nnode_id = 2\ninitial_cluster = [{ id = 2, address = "127.0.0.1:9081" }]\n'
        "[raft.snapshot]\nenable = false\n",
        "n2.toml",
    )
    assert loaded.cluster.db_root_dir == "./db/2"
    assert f"using {Path.cwd()}/db/2" in caplog.text
    assert "snapshots stay on" in caplog.text
