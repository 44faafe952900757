"""The implementation of bench/compare. docs/reference/performance.md describes the method."""


class Failure(Exception):
    """A server or a client failed. The run records that and continues with the next measurement."""


class Fatal(Exception):
    """The run cannot start or continue."""
