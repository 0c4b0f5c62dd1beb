"""The checks. Each one returns what it saw, and leaves a healthy cluster for the next."""

import json
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypedDict

from tools.guest.machine import CHECKOUT, HANG_S, IMAGE, Guest

NODES = (1, 2, 3)
HTTP_PORTS = {node: 8080 + node for node in NODES}
HEALTH_PORTS = {node: 10000 + node for node in NODES}
WATCHDOG_S = 6  # instead of the unit's five minutes
LIMIT_MIB = 128
MOST_COMMANDS = 5  # that `dengine init` prints, up to the first write through the proxy
HOSTS = "db:9081,db:9082,db:9083"  # the guest's address off loopback
HEALTH = "docker inspect --format '{{.State.Health.Status}}'"
WRITES = 300  # acknowledged before the reset


class Status(TypedDict):
    """The fields of /admin/status that the checks read."""

    term: int
    recovering: bool
    memory_limit_bytes: int


@dataclass
class Cluster:
    """Three nodes from `dengine init`, on the guest's default ports."""

    guest: Guest
    secure: bool  # what `choice` must lead to
    choice: str  # an option of `dengine init`, or "" for its default
    directory: str = ""
    token: str = ""

    def init(self, options: str) -> str:
        """Run `dengine init` in a new directory, and then the commands that it prints."""
        guest = self.guest
        self.directory = guest.run("cd $(mktemp -d -p ~) && pwd")
        printed = guest.run(f"dengine init {options} {self.choice}")
        commands = re.findall(r"(?m)^    (.+)", printed)
        outputs = [self.type(command) for command in commands]
        count = next(i for i, command in enumerate(commands, 1) if "put greeting" in command)
        assert count <= MOST_COMMANDS, printed
        assert outputs[count] == "hello", outputs
        guest.run("unset ${!DENGINE_@}; ! test -e logs/nginx.pid || kill $(< logs/nginx.pid)")
        if self.secure:
            self.token = guest.run("cat ops.token")
        return f"{len(commands)} commands ran as printed, and number {count} was the first write"

    def type(self, command: str) -> str:
        """Run a printed command. The proxy stays in the foreground of its own terminal."""
        if "nginx" not in command:
            return self.guest.run(command)
        self.guest.run(f"({command}) &> nginx.log &")
        return self.guest.until("cat nginx.log && test -s logs/nginx.pid")

    @property
    def scheme(self) -> str:
        return "https" if self.secure else "http"

    def curl(self, port: int, path: str) -> str:
        access = ""
        if self.secure:
            access = f"--cacert {self.directory}/ca.crt --oauth2-bearer {self.token} "
        return f"curl -sS --fail-with-body {access}'{self.scheme}://127.0.0.1:{port}{path}'"

    def status(self, node: int) -> Status:
        status: Status = json.loads(self.guest.run(self.curl(HEALTH_PORTS[node], "/admin/status")))
        return status

    def leader(self) -> int:
        """Wait until all nodes are ready, and return their leader."""
        states = [self.guest.until(self.curl(HEALTH_PORTS[node], "/ready")) for node in NODES]
        return int(json.loads(states[-1])["leader"])

    def put(self, node: int, key: str) -> None:
        self.guest.until(self.curl(HTTP_PORTS[node], f"/kv/{key}") + f" -X PUT -d {key}")

    def has(self, node: int, key: str) -> None:
        """Wait until the node's own copy has the key."""
        self.guest.until(self.curl(HTTP_PORTS[node], f"/kv/{key}?consistency=eventual"))

    def fail_over(self, kill: Callable[[int], str], key: str) -> int:
        """Disable the leader, write through another node, and wait until the first has the key."""
        old = self.leader()
        term = self.status(old)["term"]
        self.guest.run(kill(old))
        self.put(old % len(NODES) + 1, key)
        self.has(old, key)
        assert self.status(self.leader())["term"] > term, "there was no election"
        return old

    def unit(self, node: int, name: str) -> str:
        return self.guest.run(f"systemctl show --value --property {name} dengine@n{node}")

    def restart_with(self, setting: str) -> None:
        """Restart all services with a drop-in, which replaces the previous one."""
        self.guest.run(
            f"printf '[Service]\\n{setting}\\n' | sudo install -D -m 644 /dev/stdin "
            "/run/systemd/system/dengine@.service.d/check.conf && sudo systemctl daemon-reload && "
            "sudo systemctl restart dengine@n{1,2,3}"
        )


def documented(page: str, words: str) -> list[str]:
    """Return the commands of the block in the manual that has these words."""
    blocks = re.findall(r"(?s)```sh\n(.*?)```", (CHECKOUT / "docs" / page).read_text())
    [block] = (each for each in blocks if words in each)
    return [line for line in block.replace("\\\n", "").splitlines() if not line.startswith("#")]


def local_services(cluster: Cluster) -> str:
    return cluster.init("--for systemd --proxy nginx")


def ssh_server(cluster: Cluster) -> str:
    """Let the user log in to `db`, which `dengine init` takes for another machine."""
    return cluster.guest.run(
        "echo 192.0.2.1 db | sudo tee --append /etc/hosts > /dev/null && "
        "sudo systemctl enable --quiet --now ssh && "
        "ssh-keygen -q -t ecdsa -N '' -f ~/.ssh/id_ecdsa && "
        "cp ~/.ssh/{id_ecdsa.pub,authorized_keys} && "
        "ssh -q -o StrictHostKeyChecking=accept-new db 'echo $SSH_CONNECTION'"
    )


def services(cluster: Cluster) -> str:
    return cluster.init(f"--hosts {HOSTS} --proxy nginx")


def readiness(cluster: Cluster) -> str:
    cluster.guest.run(
        f"sudo systemctl restart dengine@n1 && {cluster.curl(HEALTH_PORTS[1], '/health')}"
    )
    leader = cluster.leader()
    roles = [cluster.unit(node, "StatusText").partition(",")[0] for node in NODES]
    assert roles == ["leader" if node == leader else "follower" for node in NODES], roles
    return "a node responds as soon as systemctl returns, and systemd shows each role"


def killed_service(cluster: Cluster) -> str:
    old = cluster.fail_over(lambda n: f"sudo systemctl kill --signal KILL dengine@n{n}", "killed")
    assert cluster.unit(old, "NRestarts") == "1"
    return f"leader n{old} was restarted, and has a write that it missed"


def watchdog(cluster: Cluster) -> str:
    assert cluster.unit(1, "WatchdogUSec") == "5min"
    cluster.restart_with(f"WatchdogSec={WATCHDOG_S}")
    cluster.guest.run(f"sleep {2 * WATCHDOG_S}")
    old = cluster.fail_over(lambda n: f"sudo systemctl kill --signal STOP dengine@n{n}", "frozen")
    restarts = [int(cluster.unit(node, "NRestarts")) for node in NODES]
    assert restarts == [1 if node == old else 0 for node in NODES], restarts
    cluster.guest.run(f"sudo journalctl --unit dengine@n{old} --grep 'Watchdog timeout'")
    return f"with WatchdogSec={WATCHDOG_S}, only the frozen leader n{old} was restarted"


def memory_limit(cluster: Cluster) -> str:
    guest = cluster.guest
    cluster.restart_with(f"MemoryMax={LIMIT_MIB}M")
    leader = cluster.leader()
    fill = f"sudo -u dengine /opt/dengine/bin/python /srv/fill.py /var/lib/dengine/n{leader}"
    stored = int(guest.run(fill))
    group = f"/sys/fs/cgroup{cluster.unit(leader, 'ControlGroup')}"
    shared = int(guest.run(f"grep '^shmem ' {group}/memory.stat").split()[1])
    assert shared >= stored > (LIMIT_MIB << 20) // 4, (shared, stored)
    assert cluster.status(leader)["memory_limit_bytes"] == LIMIT_MIB << 20
    guest.run(cluster.curl(HTTP_PORTS[leader], "/kv?prefix=fill/") + " -X DELETE")
    cluster.put(leader, "resumed")
    for node in NODES:
        cluster.has(node, "resumed")
        assert cluster.unit(node, "NRestarts") == "0", f"n{node} was killed"
    return (
        f"with {LIMIT_MIB} MiB, writes were refused at {stored >> 20} MiB of shared data, "
        "and resumed after a delete; no node was killed"
    )


def reset(cluster: Cluster) -> str:
    guest = cluster.guest
    guest.run("sync")  # the installation, which is not under test
    guest.send(
        cluster.curl(HTTP_PORTS[cluster.leader()], "/kv/reset/[1-100000]") + " -X PUT -d value "
        "--parallel --parallel-max 8 --no-progress-meter -w '%{stderr}%{http_code} %{url}\\n' "
        "> /dev/null"
    )
    deadline = time.monotonic() + HANG_S
    output = "".join(guest.line(deadline) for _ in range(WRITES)) + guest.power_off()
    guest.boot()
    acknowledged = set(re.findall(r"(?m)^200 .*/kv/(.+)\n", output))
    assert len(acknowledged) >= WRITES, output
    cluster.leader()
    for node in NODES:
        found = guest.run(cluster.curl(HTTP_PORTS[node], "/kv?prefix=reset/&limit=10000"))
        lost = acknowledged - {item["key"] for item in json.loads(found)["items"]}
        assert not lost, f"n{node} has lost {len(lost)} of {len(acknowledged)} writes"
    return f"the services started at boot, with all {len(acknowledged)} acknowledged writes"


def image(cluster: Cluster) -> str:
    guest = cluster.guest
    guest.run("sudo systemctl start docker && docker import /srv/base.tar base")
    guest.run(
        f"cd ~/dengine && DOCKER_BUILDKIT=1 docker build --tag {IMAGE} "
        "--build-arg BASE=base --build-arg PACKAGE=$(echo dist/*.whl) ."
    )
    assert "DENGINE__ACCESS__TRUSTED_NETWORK" in guest.run(f"docker run --rm {IMAGE} 2>&1 || true")
    start_single(guest, "--publish 127.0.0.1:8081:8081")
    guest.run("curl -sS --fail-with-body http://127.0.0.1:8081/kv/key -X PUT -d value")
    assert guest.run("docker exec single id -u") == "10001"
    for tool in ("cc", "gcc", "pip"):
        guest.run(f"docker exec single sh -c '! command -v {tool}'")
    guest.run("docker exec --user 0 single sh -c '! touch /written'")
    guest.run("docker exec single dengine put kept across-restarts")
    stop_single(guest)
    return "docker build succeeds; with a read-only root, a container serves, and stops cleanly"


def restarted_image(cluster: Cluster) -> str:
    guest = cluster.guest
    port = 10009  # the health check passes only if the node has moved there too
    start_single(
        guest,
        f"--env DENGINE__HTTP__HEALTH_PORT={port} --env DENGINE_HEALTH=http://127.0.0.1:{port}",
    )
    assert guest.run("docker exec single dengine get kept") == "across-restarts"
    stop_single(guest)
    return "a new container has the data of the volume, and the settings of its environment"


def image_with_tokens(cluster: Cluster) -> str:
    guest = cluster.guest
    start, new_token = documented("deploy.md", "DENGINE__ACCESS__REQUIRED")
    guest.run(start)
    guest.until(f"{HEALTH} dengine | grep -x healthy")
    put = "curl -sS -o /dev/null -w '%{http_code}' http://127.0.0.1:8081/kv/key -X PUT -d value"
    assert guest.run(put) == "401"
    assert guest.run(f"{put} --oauth2-bearer $({new_token} 2> /dev/null)") == "200"
    guest.run("docker rm --force dengine")
    return "the manual's container accepts a write only with the token from its second command"


def start_single(guest: Guest, options: str) -> None:
    """Start a standalone node that can write only to its volume, and wait until it is healthy."""
    guest.run(
        "docker run --detach --name single --read-only --volume single:/var/lib/dengine "
        f"--env DENGINE__ACCESS__TRUSTED_NETWORK=true {options} {IMAGE}"
    )
    guest.until(f"{HEALTH} single | grep -x healthy")


def stop_single(guest: Guest) -> None:
    """Stop the node with the image's stop signal, and remove its container but not its volume."""
    assert guest.run("docker stop single > /dev/null && docker wait single") == "0"
    guest.run("docker rm single")


def containers(cluster: Cluster) -> str:
    return cluster.init("--for compose --proxy nginx")


def inspect(node: int, field: str) -> str:
    return f"docker inspect --format '{{{{.{field}}}}}' dengine-n{node}-1"


def killed_container(cluster: Cluster) -> str:
    # Docker does not restart a container after `docker kill`.
    kill = "sudo sh -c 'kill -9 $0' "
    old = cluster.fail_over(lambda n: f"{kill}$({inspect(n, 'State.Pid')})", "killed")
    assert cluster.guest.run(inspect(old, "RestartCount")) == "1"
    return f"leader n{old} was restarted, and has a write that it missed"


def recreated_container(cluster: Cluster) -> str:
    node = cluster.leader()
    before = cluster.guest.run(inspect(node, "Id"))
    cluster.guest.run(f"docker compose up --wait --force-recreate n{node}")
    assert cluster.guest.run(inspect(node, "Id")) != before
    cluster.has(node, "greeting")
    cluster.put(node, "recreated")
    assert not cluster.status(node)["recovering"]
    return f"leader n{node} has its data in a new container, and serves writes"


Check = Callable[[Cluster], str]
SYSTEMD: dict[str, Check] = {
    "init": services,
    "readiness": readiness,
    "kill -9": killed_service,
    "watchdog": watchdog,
    "MemoryMax": memory_limit,
    "reset": reset,
}
LOCAL: dict[str, Check] = {"init": local_services}
DOCKER: dict[str, Check] = {"image": image, "restart": restarted_image, "tokens": image_with_tokens}
COMPOSE: dict[str, Check] = {
    "init": containers,
    "kill -9": killed_container,
    "recreate": recreated_container,
}
# These make room for the next cluster, which has the same names and ports.
REMOVE_SERVICES = (
    "sudo systemctl disable --now dengine@n{1,2,3}; "
    "sudo rm -rf /{etc,opt,var/lib}/dengine /run/systemd/system/dengine@.service.d"
)
REMOVE_VOLUME = "docker volume rm single dengine"
REMOVE_CONTAINERS = "docker compose down --volumes"
