"""The network of a run: one namespace per node, connected by veths to a bridge.

The bridge is in the runner's private network namespace (see __main__), so nothing is visible
outside. An idle keeper process holds each node's namespaces, and the kernel kills it when the
runner exits for any reason. Packet rules affect only traffic between nodes, so clients and health
checks on the bridge are never cut off.
"""

import re
import subprocess
from collections.abc import Iterable

HOLD_S = 7200  # maximum lifetime of a keeper
COMMAND_S = 20.0
HOST = 254  # last byte of the bridge's address


def sh(*command: str, stdin: str | None = None) -> str:
    """Run a command and return its output. Raise OSError if it fails or times out."""
    try:
        done = subprocess.run(
            command, input=stdin, text=True, capture_output=True, timeout=COMMAND_S
        )
    except subprocess.TimeoutExpired:
        raise TimeoutError(f"{' '.join(command)}: not within {COMMAND_S:g} s") from None
    if done.returncode:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")
    return done.stdout


class Network:
    """A bridge with `nodes` namespaces attached. Node i has the address 10.x.y.i."""

    def __init__(self, run: int, nodes: int) -> None:
        self.prefix = f"10.{run // 250 % 250 + 1}.{run % 250 + 1}"
        self.bridge = f"br{run % 1_000_000}"
        self.veth = f"v{run % 1_000_000}-"  # per run, as the kernel removes old ones lazily
        self.keepers: dict[int, subprocess.Popen[bytes]] = {}
        self.rules: dict[int, tuple[frozenset[tuple[int, int]], str]] = {}
        try:
            self.open(nodes)
        except BaseException:
            self.close()
            raise

    def open(self, nodes: int) -> None:
        sh("ip", "link", "set", "lo", "up")
        sh("ip", "link", "add", self.bridge, "type", "bridge")
        sh("ip", "addr", "add", f"{self.prefix}.{HOST}/24", "dev", self.bridge)
        sh("ip", "link", "set", self.bridge, "up")
        for i in range(1, nodes + 1):
            self.join(i)

    def address(self, i: int) -> str:
        return f"{self.prefix}.{i}"

    def join(self, i: int) -> None:
        """Create the namespaces of node i and attach them to the bridge."""
        keeper = self.keepers[i] = subprocess.Popen(
            [
                "setpriv",
                "--pdeathsig",
                "KILL",
                "unshare",
                "--net",
                "--mount",
                "--propagation",
                "private",
                "sh",
                "-c",
                f"echo held; exec sleep {HOLD_S}",
            ],
            stdout=subprocess.PIPE,
            stdin=subprocess.DEVNULL,
            process_group=0,
        )
        assert keeper.stdout is not None
        if keeper.stdout.readline() != b"held\n":
            raise OSError(f"cannot create namespaces for node {i}")
        sh(
            "ip",
            "link",
            "add",
            f"{self.veth}{i}",
            "type",
            "veth",
            "peer",
            "name",
            "eth0",
            "netns",
            str(keeper.pid),
        )
        sh("ip", "link", "set", f"{self.veth}{i}", "master", self.bridge, "up")
        self.inside(i, "ip", "addr", "add", f"{self.address(i)}/24", "dev", "eth0")
        self.inside(i, "ip", "link", "set", "eth0", "up")
        self.inside(i, "ip", "link", "set", "lo", "up")

    def enter(self, i: int) -> list[str]:
        """Return the prefix that runs a command in node i's namespaces."""
        return ["nsenter", "-t", str(self.keepers[i].pid), "--net", "--mount"]

    def inside(self, i: int, *command: str, stdin: str | None = None) -> str:
        return sh(*self.enter(i), *command, stdin=stdin)

    # ------------------------------------------------------------------------------ faults
    def begin(self, number: int, links: Iterable[tuple[int, int]], action: str) -> None:
        """Start fault `number`, which applies an nftables `action` to these links (from, to)."""
        self.rules[number] = frozenset(links), action
        self.render(to for _, to in links)

    def end(self, number: int) -> int:
        """End the fault and return how many packets matched it."""
        links, _ = self.rules.pop(number)
        receivers = {to for _, to in links}
        matched = 0
        for i in receivers:
            output = self.inside(i, "nft", "list", "counter", "ip", "chaos", f"f{number}")
            matched += sum(map(int, re.findall(r"packets (\d+)", output)))
        self.render(receivers)
        return matched

    def render(self, receivers: Iterable[int]) -> None:
        """Atomically replace the rules of each of these nodes.

        All counters come before all actions, so a packet counts for every fault that it matches.
        """
        for i in set(receivers):
            counters, counts, acts = [], [], []
            for number, (links, action) in self.rules.items():
                sources = ", ".join(sorted(self.address(a) for a, to in links if to == i))
                if sources:
                    counters.append(f"counter f{number} {{ }}")
                    counts.append(f"ip saddr {{ {sources} }} counter name f{number}")
                    acts.append(f"ip saddr {{ {sources} }} {action}")
            chain = "chain in { type filter hook input priority 0; policy accept; }"
            body = "\n".join([*counters, chain])
            rules = "\n".join(f"add rule ip chaos in {r}" for r in [*counts, *acts])
            self.inside(
                i,
                "nft",
                "-f",
                "-",
                stdin=(f"table ip chaos {{\n{body}\n}}\nflush chain ip chaos in\n{rules}\n"),
            )

    def close(self) -> None:
        for link in [self.bridge, *(f"{self.veth}{i}" for i in self.keepers)]:
            subprocess.run(["ip", "link", "del", link], capture_output=True, timeout=COMMAND_S)
        for keeper in self.keepers.values():
            keeper.kill()
        for keeper in self.keepers.values():
            keeper.wait(COMMAND_S)
            if keeper.stdout:
                keeper.stdout.close()
        self.keepers.clear()
