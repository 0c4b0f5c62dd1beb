"""The workers of examples/flags.py have the right flags after each kind of trouble."""

import re
import shlex
import shutil
import signal
from contextlib import ExitStack

import pytest

import dengine
from dengine.errors import AccessError
from examples import flags
from tests.cli.invoke import dengine as cli
from tests.project.examples import Example
from tests.support.cluster import Cluster, eventually
from tests.support.proxies import proxy_process
from tests.support.requirements import needs_program

WAIT_S = 60
TOKENS = re.findall(r"dengine (token new (\w+) .*?) > ", flags.__doc__.replace("\\\n", ""))


class Site(ExitStack):
    """Three nodes that require tokens, Nginx, and the workers."""

    def __init__(self, root):
        super().__init__()
        self.root, self.workers, self.percent = root, [], 0

    def start(self):
        settings = {"access.required": True}
        self.cluster = self.enter_context(Cluster(self.root, 3, settings=settings))
        nodes = self.cluster.nodes.values()
        ports = [*(node.http for node in nodes), *(node.health for node in nodes)]
        port, self.nginx = self.enter_context(proxy_process("nginx", ports, self.root))
        self.url = f"http://127.0.0.1:{port}"
        self.create_tokens()

    def admin(self, *arguments):
        node = self.cluster.nodes[1]
        login = "--health", f"127.0.0.1:{node.health}", "--token-file", node.data / "admin.token"
        return cli(*arguments, *login, status=0).stdout

    def create_tokens(self):
        for command, name in TOKENS:
            (self.root / f"{name}.token").write_text(self.admin(*shlex.split(command)))

    def run(self, token, *arguments):
        variables = {"DENGINE_URL": self.url, "DENGINE_TOKEN_FILE": f"{self.root}/{token}.token"}
        example = Example(self.root / arguments[-1], "flags.py", *arguments, **variables)
        self.callback(example.stop, signal.SIGKILL)
        return example

    def client(self, token):
        return dengine.Client(self.url, token=self.root / f"{token}.token", timeout=WAIT_S)

    def set_flag(self):
        self.percent += 1
        with self.client("product") as db:
            db.typed("flags/", flags.Flag).put("dark", flags.Flag(self.percent))

    def wait_for_flags(self, percent):
        def latest(worker):
            assert worker.process.poll() is None, worker.lines
            return [line for line in worker.lines if line.startswith("flags:")][-1:]

        wanted = [f"flags: {{'dark': {percent}}}"]
        eventually(f"{wanted}", lambda: all(latest(w) == wanted for w in self.workers), WAIT_S)

    def check(self):
        """A new value reaches every worker, all are registered, and one of them leads."""
        self.set_flag()
        self.wait_for_flags(self.percent)
        with self.client("product") as db:
            eventually("all register", lambda: db.count("workers/") == len(self.workers), WAIT_S)
            assert eventually("one leads", lambda: db.holder("scheduler"), WAIT_S).label[0] == "w"

    def reload_nginx(self, text):
        (self.root / "nginx.conf").write_text(text)
        self.nginx.send_signal(signal.SIGHUP)

    def wait_for_output(self, pattern):
        for worker in self.workers:
            worker.wait_for(pattern, WAIT_S)

    def delete_all_data(self):
        self.cluster.stop()
        for node in self.cluster.nodes.values():
            shutil.rmtree(node.data, ignore_errors=True)


def replace_token(site):
    site.admin("token", "revoke", "worker")
    site.wait_for_output("mirror is not being updated")
    site.admin("token", "revoke", "product")
    site.create_tokens()


def answer_404(site):
    text = (site.root / "nginx.conf").read_text()
    broken = re.sub(r"\bserver \{", "server { return 404;", text)
    site.reload_nginx(
        re.sub(r"worker_shutdown_timeout .*;", "", broken) + "worker_shutdown_timeout 1;"
    )
    site.wait_for_output("mirror is not being updated.*404")
    site.reload_nginx(text)
    eventually("it forwards again", lambda: site.run("product", "show").process.wait() == 0, WAIT_S)


def lose_majority(site):
    site.cluster.kill(2)
    site.cluster.kill(3)
    site.workers.append(site.run("worker", "worker", "w-late"))
    site.wait_for_flags(site.percent)
    site.cluster.start(2, 3)


def restore(site):
    node, backed_up = site.cluster.nodes[1], site.percent
    login = "--token-file", node.data / "admin.token"
    cli("backup", f"127.0.0.1:{node.health}", site.root / "backup", *login, status=0)
    site.check()
    site.delete_all_data()
    cli("restore", site.root / "backup", node.data, status=0)
    site.cluster.join(1)
    site.cluster.start(1)
    site.wait_for_flags(backed_up)


def recreate(site):
    site.delete_all_data()
    cluster = site.cluster
    for node in cluster.nodes.values():
        cluster._write_config(node, cluster.nodes.values())
    cluster.start(*cluster.nodes)
    cluster.wait_leader()
    site.create_tokens()


@needs_program("nginx")
@pytest.mark.long
def test_twenty_workers_outlast_any_trouble(tmp_path):
    with Site(tmp_path) as site:
        site.start()
        site.workers += [site.run("worker", "worker", f"w{i}") for i in range(20)]
        site.check()
        with site.client("worker") as db, pytest.raises(AccessError):
            db.put("flags/dark", "0")
        for trouble in (replace_token, answer_404, lose_majority, restore, recreate):
            trouble(site)
            site.check()


@pytest.mark.long
def test_without_a_server(tmp_path):
    def run(*arguments):
        example = Example(tmp_path / arguments[0], "flags.py", *arguments, DENGINE_URL=url)
        stack.callback(example.stop)
        return example

    url = f"file:{tmp_path}/data"
    with ExitStack() as stack:
        worker = run("worker", "ann")
        worker.wait_for("flags: {}")
        assert run("set", "dark", "50").process.wait(WAIT_S) == 0
        worker.wait_for("flags: {'dark': 50}")
        assert run("show").wait_for("workers:") == "workers: ann"
