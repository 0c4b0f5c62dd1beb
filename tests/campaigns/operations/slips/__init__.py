"""The procedures of the manual, each with one mistake of the operator."""
