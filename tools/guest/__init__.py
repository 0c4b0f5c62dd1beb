"""Runs the generated deployment files in an emulated Debian machine: `make guest`.

It boots Debian 12 under QEMU, without KVM or a network. A user with umask 077 runs the commands
that `dengine init` prints, with its secure default and with --insecure. At most five of them must
lead to a write through Nginx, or through the Service on Kubernetes. It stops at the first failure.
`ONLY=` selects a part:

- systemd: installation with ssh, to an address of the guest itself. Readiness, kill -9, the
  watchdog (shortened to 6 s), MemoryMax with an attached process, and a reset during writes. Then
  an installation on loopback.
- docker: `docker build` with the wheel. A container must run with a read-only root and stop
  cleanly, and the next one must have its data. The manual's container must require a token. Then,
  with Compose, a killed leader and a recreated container.
- kubernetes, which runs only if named: the manual's procedures on real pods, while a client writes
  through the Service. It also needs buildah for the image, and micromamba for Kubernetes.

It needs root, Python 3.11 on x86-64, and the packages mmdebstrap, qemu-system-x86, e2fsprogs and
dpkg-dev. `PACKAGE=dist/NAME.whl` skips building the wheel. The root file system is cached in
build/guest, next to the guest's console.log.
"""
