"""The web examples on one machine, under the servers and options that the manual names."""

import os
import shutil
import signal
from pathlib import Path

import pytest

import dengine
from tests.frameworks.servers import EXAMPLES, PAGE, WAIT_S, Server, serve, wait_for_node_exit
from tests.support.cluster import eventually, request
from tests.support.processes import child, finish

pytestmark = pytest.mark.long

GUNICORN = "gunicorn --bind 127.0.0.1:PORT --workers 2"
UWSGI = "uwsgi --http-socket 127.0.0.1:PORT --master --processes 4 --die-on-term --need-app"
SCRIPT = """
import sys, dengine
with dengine.open(sys.argv[1], shared=True) as store:
    print(store.add("visits/home", 1000))
"""


def check_shutdown(server: Server, directory: Path, visits: int) -> None:
    """Stop the server. The node must follow, and leave the directory to an ordinary store."""
    assert server.stop() in (0, -signal.SIGTERM)
    wait_for_node_exit(directory)
    assert "Traceback" not in server.log
    with dengine.open(directory) as store:
        assert int(store["visits/home"]) == visits


@pytest.mark.parametrize(
    "command",
    [
        f"{GUNICORN} --workers 4 flask_app:app",
        f"{GUNICORN} --workers 4 --preload --threads 4 flask_app:app",
        f"{GUNICORN} -k gevent flask_app:app",
        f"{GUNICORN} --preload -k gevent flask_app:app",
        f"{GUNICORN} django_app:app",
        f"{GUNICORN} --preload django_app:app",
        f"{GUNICORN} -k gevent django_app:app",
        f"{UWSGI} --module flask_app:app",
        "python -m uvicorn --port PORT --workers 4 fastapi_app:app",
    ],
    ids=lambda command: command.replace(GUNICORN, "gunicorn").replace(UWSGI, "uwsgi"),
)
def test_workers_and_a_script_share_a_store(command: str, tmp_path: Path) -> None:
    with serve(command, tmp_path) as server:
        server.wait_ready()
        assert server.visit(50) == [*range(1, 51)]
        assert finish(child(SCRIPT, tmp_path / "data")) == (0, "1050\n", "")
        assert request(server.port, "GET", PAGE).json == 1050
        assert server.visit(50) == [*range(1051, 1101)]
        check_shutdown(server, tmp_path / "data", 1100)


def test_a_uwsgi_worker_renews_its_own_leases(tmp_path: Path) -> None:
    """uWSGI forks without Python's hooks, here while the master's renewal thread runs."""
    (tmp_path / "leases.py").write_text("""
import os
from flask_app import app, store

held = store.lease(600).__enter__()

@app.get("/threads")
def threads():
    before = len(os.listdir("/proc/self/task"))
    with store.lease(600):
        return [before, len(os.listdir("/proc/self/task"))]
""")
    with serve(f"{UWSGI} --module leases:app", tmp_path) as server:
        server.wait_ready()
        assert request(server.port, "GET", "/threads", timeout=WAIT_S).json == [1, 2]
        assert server.visit(1) == [1]
        check_shutdown(server, tmp_path / "data", 1)


@pytest.mark.parametrize("options", ["", "--preload"])
def test_gunicorn_reloads_under_load(options: str, tmp_path: Path) -> None:
    with serve(f"{GUNICORN} {options} flask_app:app", tmp_path) as server:
        server.wait_ready()
        counts = server.visit(20)
        server.process.send_signal(signal.SIGHUP)

        def replaced() -> bool:
            counts.extend(server.visit(20))
            return server.log.count("Worker exiting") == 2

        eventually("the old workers exit", replaced, WAIT_S)
        counts += server.visit(20)
        assert counts == [*range(1, len(counts) + 1)]
        check_shutdown(server, tmp_path / "data", len(counts))


@pytest.mark.parametrize(
    ("name", "command"),
    [
        ("flask_app.py", "flask --app flask_app run --reload --port PORT"),
        ("django_app.py", "python django_app.py runserver 127.0.0.1:PORT"),
    ],
    ids=["flask", "django"],
)
def test_development_servers_reload(name: str, command: str, tmp_path: Path) -> None:
    source = Path(shutil.copy(EXAMPLES / name, tmp_path))
    with serve(command, tmp_path) as server:
        server.wait_ready()
        assert server.visit(1) == [1]
        source.write_text(source.read_text().replace('b"0"', 'b"-1"'))

        def reloaded() -> bool:
            source.touch()  # the reloader may only just have begun to watch
            return request(server.port, "GET", "/visits/none").body.strip() == b"-1"

        eventually("the new code runs", reloaded, WAIT_S)
        server.wait_ready()
        assert server.visit(1) == [2]
        os.killpg(server.process.pid, signal.SIGINT)  # Ctrl-C
        server.process.wait(WAIT_S)
        wait_for_node_exit(tmp_path / "data")
