"""Operating system interfaces: forks, directory locks, logging, standard streams, systemd."""

from typing import TYPE_CHECKING

from dengine import _later as later

if TYPE_CHECKING:
    from dengine._system import backend, logs, pem, points, threads, tls_errors  # noqa: F401

later.import_on_use(globals())
