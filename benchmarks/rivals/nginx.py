"""Runs one Nginx process that returns a fixed response, with and without TLS."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.harness.load import HOST
from tests.support.cluster import eventually, free_ports, request

WAIT_S = 20.0
CONFIG = """
daemon off; master_process off; pid nginx.pid;
events {{}}
http {{
    access_log off; keepalive_requests 1000000000;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .;
    uwsgi_temp_path .; scgi_temp_path .;
    server {{
        listen {host}:{plain}; {tls}
        return 200 {body};
    }}
}}
"""
TLS = "listen {}:{} ssl; ssl_protocols TLSv1.3; ssl_certificate n1.crt; ssl_certificate_key n1.key;"


def binary() -> str | None:
    return shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin:/usr/local/sbin")


@contextmanager
def running(program: str, certificates: Path, body: str) -> Iterator[tuple[int, int, int]]:
    """Yield the plain port, the TLS port and the process ID. TLS is on if there is an n1.crt."""
    plain, secure = free_ports(2)
    config = certificates / "nginx.conf"
    tls = TLS.format(HOST, secure) if (certificates / "n1.crt").exists() else ""
    config.write_text(CONFIG.format(host=HOST, plain=plain, tls=tls, body=body))
    with subprocess.Popen([program, "-p", certificates, "-c", config, "-e", "stderr"]) as process:
        try:
            eventually("Nginx starts", lambda: request(plain, "GET", "/").status, WAIT_S)
            yield plain, secure, process.pid
        finally:
            process.kill()
