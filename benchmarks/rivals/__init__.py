"""The peers that dengine is compared with, and how each is configured."""
