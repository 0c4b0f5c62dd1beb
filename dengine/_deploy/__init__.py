"""What `dengine init` writes: the files with which nodes run here, as services or in containers."""
