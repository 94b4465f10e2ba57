"""The generators of `scripts/reference`."""
