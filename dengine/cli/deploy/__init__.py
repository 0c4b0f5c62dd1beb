"""Generates the files of `dengine init`, for local processes, systemd, Compose and Kubernetes."""
