"""The checks of the Kubernetes manifest. They run the commands that the manual has."""

import re
from collections.abc import Callable

from tools.guest.checks import LIMIT_MIB, NODES, Check, Cluster, documented

PODS = "pod/dengine-1 pod/dengine-2 pod/dengine-3"
WAIT = f"kubectl wait --for=condition=Ready --timeout=2m {PODS}"
FILL = f"""
import dengine, os, sys
db = dengine.Client(sys.argv[1], 30)
for count in range({8 * LIMIT_MIB}):
    try: db.put(f"fill/{{count}}", os.urandom(256 << 10))
    except dengine.errors.OverloadedError: break
else: sys.exit("the nodes refused nothing")
print(count // 4)"""
REMOVE = "kubectl delete --filename kubernetes.yaml && kubectl delete pvc --all"


def leader(cluster: Cluster) -> int:
    address = "$(kubectl get pod/dengine-1 --output jsonpath={.status.podIP})"
    health = cluster.guest.run(f"curl -sSk {cluster.scheme}://{address}:10001/health")
    return int(re.findall(r'"leader": ?(\d)', health)[0])


def client(cluster: Cluster, program: str) -> str:
    """Return the command that runs a Python program with the URL of the Service."""
    access = f"DENGINE_CA=ca.crt DENGINE_ACCESS_TOKEN={cluster.token} " * cluster.secure
    return f"{access}python {program} {cluster.scheme}://dengine:8081"


def under_load(procedure: Callable[[Cluster], None]) -> Check:
    def check(cluster: Cluster) -> str:
        guest = cluster.guest
        guest.run(f"rm -f load.log; {client(cluster, '/srv/load.py')} &> load.log &")
        guest.until("grep started load.log")
        procedure(cluster)
        guest.until(WAIT)
        result = guest.run("kill $!; wait $!; status=$?; tail -n +2 load.log; ((status == 0))")
        assert " 0 failed" in result, result
        return result

    return check


def control_plane(cluster: Cluster) -> str:
    cluster.guest.run("sudo bash /srv/kubernetes.sh && export KUBECONFIG=/etc/kubernetes/config")
    cluster.guest.until("kubectl wait --for=condition=Ready node/guest")
    return cluster.guest.run("kubectl get node/guest --no-headers --output wide | tr -s ' '")


def first_start(cluster: Cluster) -> str:
    seen = cluster.init("--for kubernetes")
    address = cluster.guest.run("kubectl get service/dengine --output jsonpath={.spec.clusterIP}")
    cluster.guest.run(f"sudo sed -i -e '1a {address} dengine' -e /dengine/d /etc/hosts")
    return f"{seen}\n{cluster.guest.run('kubectl get pods')}"


def deleted_leader(cluster: Cluster) -> None:
    cluster.guest.run(f"kubectl delete pod/dengine-{leader(cluster)}")


def rolling_update(cluster: Cluster) -> None:
    """The change is the memory limit that the manifest suggests."""
    limit = f"limits: {{memory: {LIMIT_MIB}Mi}}"
    cluster.guest.run(
        f"sed -i 's/# With `limits.*/{limit}/; s/512Mi/{LIMIT_MIB}Mi/' kubernetes.yaml"
    )
    cluster.guest.run(*documented("deploy.md", "kubectl rollout status"))
    cluster.guest.run("kubectl rollout status statefulset/dengine")


def update_on_delete(cluster: Cluster) -> None:
    cluster.guest.run("sed -i 's/cpu: 250m/cpu: 200m/' kubernetes.yaml")
    *commands, delete = documented("deploy.md", "OnDelete")
    for command in (*commands, *(delete.removesuffix("3") + str(node) for node in NODES)):
        cluster.guest.run(command)


def lost_volume(cluster: Cluster) -> None:
    *commands, replace = documented("deploy.md", "member replace")
    for command in commands:
        cluster.guest.run(command)
    cluster.guest.run(replace.replace("dengine-1", f"dengine-{leader(cluster)}"))


def restore(cluster: Cluster) -> str:
    guest = cluster.guest
    count = "kubectl exec dengine-3 -- dengine list --count"
    before = guest.run(count)
    guest.run(*documented("backup.md", "kubectl exec dengine-1 -- sh"))
    began = int(guest.run("echo $SECONDS"))
    for command in documented("backup.md", "kubectl scale"):
        guest.run(command)
    guest.run(WAIT)
    assert guest.run(count) == before
    return f"all {before} keys are back after {guest.run(f'echo $((SECONDS - {began}))')} s"


def memory_limit(cluster: Cluster) -> str:
    guest = cluster.guest
    written = guest.run(client(cluster, f"-c '{FILL}'"))
    guest.run(f"kubectl exec dengine-{leader(cluster)} -- dengine snapshot")
    guest.run("kubectl exec dengine-1 -- dengine get greeting")
    restarts = guest.run("kubectl get pods --output jsonpath={..restartCount}")
    assert restarts == "0 0 0", guest.run("kubectl get pods")
    return f"writes are refused after {written} of {LIMIT_MIB} MiB, and no pod was restarted"


CHECKS: dict[str, Check] = {
    "first start": first_start,
    "deleted leader": under_load(deleted_leader),
    "rolling update": under_load(rolling_update),
    "OnDelete": under_load(update_on_delete),
    "lost volume": under_load(lost_volume),
    "restore": restore,
    "memory limit": memory_limit,
}
