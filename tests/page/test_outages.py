"""What the status page says in an outage, in a real browser."""

import re
import signal
import socket
import socketserver
import subprocess
import threading
import time
from contextlib import contextmanager, suppress

import pytest

import dengine
from dengine._security.ca import CertSpec, write_certificates
from dengine.errors import Error
from tests.cli.invoke import dengine as cli
from tests.page.browser import WAIT_S, chromium, needs_chromium
from tests.security.harness import create_token, token_request
from tests.support import held_transfer
from tests.support.cluster import Cluster, eventually, request

pytestmark = [pytest.mark.long, needs_chromium]
PHONE = {"width": 390, "height": 800}
FITS = "document.documentElement.scrollWidth <= 390"
FITS_WITH_LARGE_NUMBERS = """() => {
  const all = (selector) => [...document.querySelectorAll(selector)];
  for (const cell of all(".members td.number")) cell.textContent = "12,500,000";
  return all(".members td, html").every((each) => each.scrollWidth <= each.clientWidth)
    && all(".port").every((each) => each.getClientRects().length === 1);
}"""


class Tab:
    """A page on a phone's screen."""

    def __init__(self, context, port, scheme="http"):
        self.page = context.new_page()
        self.response = self.page.goto(f"{scheme}://127.0.0.1:{port}/", timeout=1000 * WAIT_S)

    def shows(self, pattern, where=".verdict", mark=None):
        from playwright.sync_api import expect

        expect(self.page.locator(where)).to_contain_text(re.compile(pattern), use_inner_text=True)
        if mark:
            expect(self.page.locator(".verdict")).to_have_attribute("data-is", mark)
        assert self.page.evaluate(FITS)
        print(" ".join(self.page.inner_text(where).split()))


@pytest.fixture
def context():
    with chromium() as browser:
        yield browser.new_context(viewport=PHONE, ignore_https_errors=True)


def roles(cluster):
    """Return the leader and the followers."""
    leader = cluster.wait_leader()
    return leader, *(each for each in cluster.nodes if each != leader)


def status(cluster, node):
    return " ".join(
        cli("status", "--health", f"127.0.0.1:{cluster.nodes[node].health}").output.split()
    )


def write(cluster, node, count, size=1):
    with dengine.connect(cluster.nodes[node].data) as db:
        for number in range(count):
            db.put(str(number), bytes(size))


def test_nodes_die_one_by_one(context, tmp_path):
    with Cluster(tmp_path, settings={"cluster.name": "x" * 47}) as cluster:
        leader, *others = roles(cluster)
        write(cluster, leader, 1500)
        cluster.kill(leader)
        last = cluster.wait_leader(other_than=[leader])
        tab = Tab(context, cluster.nodes[last].health)
        tab.shows(r"unreachable.*\s–$", f".members tbody tr >> nth={leader - 1}")

        cluster.kill(*{*others} - {last})
        tab.shows(f"Node {last} takes no writes(.|\n)*start the others", mark="bad")
        assert re.search(f"node {last} takes no writes.*start the others", status(cluster, last))

        cluster.kill(last)
        tab.shows(f"Node {last} does not answer(.|\n)*figures below are from", mark="bad")
        tab.page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
        assert tab.page.title().startswith(f"Node {last} does not answer")
        assert tab.page.inner_text("#link") == "Connection lost"
        assert (
            tab.page.evaluate("getComputedStyle(document.querySelector('td')).fontStyle")
            == "italic"
        )
        cluster.start(*cluster.nodes)
        tab.shows("is the leader", mark="good")


def test_leader_knows_that_its_followers_are_full(context, tmp_path):
    with Cluster(tmp_path) as cluster:
        leader, *others = roles(cluster)
        for node in others:
            cluster.terminate(node)
            with cluster.nodes[node].config.open("a") as config:
                config.write("limits = { memory_bytes = 134217728 }\n")
            cluster.start(node)
            cluster.wait_caught_up(node)
        assert cluster.wait_leader() == leader
        with pytest.raises(Error, match="memory"):
            write(cluster, leader, 1000, 500_000)
        tab = Tab(context, cluster.nodes[leader].health)
        tab.shows(f"cluster refuses new data(.|\n)*Node {others[0]} has run out", mark="bad")
        assert "the cluster refuses new data" in status(cluster, leader)


def test_signing_in_and_out(context, tmp_path):
    def signed_in(name, token):
        login = {"username": name, "password": token}
        return context.browser.new_context(http_credentials=login, viewport=PHONE)

    def is_asked_for_a_token(browser):
        response = browser.request.get(url, headers={"Accept": "text/html"})
        return response.status == 401 and response.headers["www-authenticate"].startswith("Basic")

    with Cluster(tmp_path, settings={"access.required": True}) as cluster:
        node, url = cluster.nodes[1], f"http://127.0.0.1:{cluster.nodes[1].health}/"
        admin = (node.data / "admin.token").read_text().strip()
        tab = Tab(signed_in("", ""), node.health)  # which ends like a cancelled prompt
        tab.shows("name as the user, and the whole token as the password", "body")

        browser = signed_in("ann", create_token(node.health, admin, "ann", {}))
        tab = Tab(browser, node.health)
        tab.shows("Live", "#link")
        assert token_request(node.health, admin, "DELETE", "ann").status == 200
        with tab.page.expect_response(lambda each: each.status == 401) as refused:
            tab.shows("token is no longer valid(.|\n)*Reload", mark="bad")
        assert "Basic" not in refused.value.headers["www-authenticate"]  # which would prompt

        cluster.kill(2, 3)
        eventually("it has no leader", lambda: cluster.health(1)["unavailable"], WAIT_S)
        assert is_asked_for_a_token(browser)


@contextmanager
def relay(port):
    """Yield a port that forwards, and an event that makes the connections so far go silent."""

    def copy(source, target, is_old):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if not (is_old and silent.is_set()):
                    target.sendall(data)
            if not (is_old and silent.is_set()):
                target.shutdown(socket.SHUT_WR)

    def handle(near, *_):
        with socket.create_connection(("127.0.0.1", port)) as far:
            is_old = not healed.is_set()
            threading.Thread(target=copy, args=(far, near, is_old), daemon=True).start()
            copy(near, far, is_old)

    silent, healed = threading.Event(), threading.Event()
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handle) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        try:
            yield server.server_address[1], silent, healed
        finally:
            server.shutdown()


def test_page_reconnects_after_a_silent_loss_and_loads_in_many_tabs(context, tmp_path):
    with Cluster(tmp_path, 1) as cluster, relay(cluster.nodes[1].health) as (port, silent, healed):
        tab = Tab(context, port)
        tab.shows("Live", "#link")
        silent.set()
        tab.shows("Connection lost", "#link")
        healed.set()
        tab.shows("Live", "#link")
        for _ in range(8):
            Tab(context, cluster.nodes[1].health).shows("Live", "#link")
        context.close()


@pytest.mark.parametrize("is_frozen", [False, True], ids=["restarted", "frozen"])
def test_catching_up_is_no_traffic(context, tmp_path, is_frozen):
    with Cluster(tmp_path) as cluster:
        leader, follower, _ = roles(cluster)
        process = cluster.nodes[follower].process
        process.send_signal(signal.SIGSTOP) if is_frozen else cluster.kill(follower)
        end = time.monotonic() + 4
        while time.monotonic() < end:
            write(cluster, leader, 1000)
        process.send_signal(signal.SIGCONT) if is_frozen else cluster.start(follower)
        cluster.wait_caught_up(follower)
        tab = Tab(context, cluster.nodes[follower].health)
        tab.shows(r"\s0 entries/s(.|\n)*peak \d(\.\d)?$", ".figures > div >> nth=0")


def test_new_node_from_waiting_to_serving(context, tmp_path):
    cluster = Cluster(tmp_path, settings=held_transfer.SETTINGS)
    with held_transfer.emptied_node(cluster) as release:
        tab = Tab(context, cluster.nodes[held_transfer.REPLACED].health)
        tab.shows("waiting to be added(.|\n)*dengine member replace 3", mark="warn")
        held_transfer.replace_until_held(cluster)
        tab.shows(r"is catching up(.|\n)*receiving a snapshot from node \d: \d+%", mark="warn")
        release()
        tab.shows("is the leader(.|\n)*a follower in", mark="good")


def test_recovering_node_with_an_expiring_certificate(context, tmp_path):
    specs = [CertSpec(f"n{i}", ("127.0.0.1",)) for i in (1, 2, 3)]
    write_certificates(tmp_path / "certs", specs, 2)
    cluster = Cluster(tmp_path)
    cluster.encrypt(tmp_path / "certs")
    with cluster:
        cluster.stop()
        data = cluster.nodes[1].data
        subprocess.run(["cp", "-a", data.rename(tmp_path / "original"), data], check=True)
        cluster.start(1)
        tab = Tab(context, cluster.nodes[1].health, "https")
        tab.shows(r"Node 1 is recovering(.|\n)*n1.crt of node 1 expires in 4\d h", mark="bad")


@pytest.mark.parametrize("width", [320, 360])
def test_narrow_screen_and_commands(tmp_path, context, width):
    with Cluster(tmp_path) as cluster:
        leader = cluster.wait_leader()
        node, others = cluster.nodes[leader], [i for i in cluster.nodes if i != leader]
        cluster.kill(*others)
        tab = Tab(context, node.health)
        tab.page.set_viewport_size({"width": width, "height": 800})
        tab.shows("dengine recover --help", ".troubles code")
        assert "`" not in tab.page.inner_text("main")
        assert b"<code>dengine recover" in request(node.health, "GET", "/").body
        assert tab.page.evaluate(FITS_WITH_LARGE_NUMBERS)
