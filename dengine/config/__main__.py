"""`python -m dengine.config` prints the settings reference as Markdown."""

from dengine.config import reference

print(reference(), end="")
