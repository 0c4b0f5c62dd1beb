"""Operating system interfaces: forks, directory locks, logging, standard streams, systemd."""
